package archive

import (
	"context"
	"errors"
	"time"

	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
)

// Past is a cluster as it was at a point. What package backup makes of a cluster, such as etcd's snapshot
// file and its hash, it also makes of the past.
type Past struct {
	Archive *Archive
	Point   *Point
	// Floor is the compaction floor, if it is to be above that of the point.
	Floor ids.Revision
	// Export says that the snapshot has only some keys, and no users. Otherwise UsersFrom is as for Archive.UsersAt.
	Export    bool
	UsersFrom UsersFrom
}

func (p Past) floor() ids.Revision { return max(p.Floor, p.Point.Floor) }

var _ backup.Cluster = Past{}

// PutHold implements backup.Cluster. Nothing removes history here.
func (p Past) PutHold(context.Context, uint64, time.Duration, string) (ids.Revision, error) {
	return p.floor(), nil
}

// EndHold implements backup.Cluster.
func (p Past) EndHold(context.Context, uint64) error { return nil }

// Confirm implements backup.Cluster.
func (p Past) Confirm(context.Context) (current, floor ids.Revision, err error) {
	return p.Point.Revision, p.floor(), nil
}

// Leases returns the leases for a snapshot. An ID that several namespaces have used is repeated, newest first.
func (p Past) Leases(ctx context.Context) (out []etcdfile.Lease, err error) {
	auth, err := p.Auth(ctx)
	return p.Point.leaseRecords(auth), err
}

// Auth returns the users and roles for a snapshot.
func (p Past) Auth(ctx context.Context) (etcdfile.Auth, error) {
	if p.Export {
		return p.Archive.exportAuth(ctx, p.Point)
	}
	return p.Archive.UsersAt(ctx, p.Point, p.UsersFrom)
}

// Locate implements backup.Cluster. All keys are in one range.
func (p Past) Locate(context.Context, ids.Span) ([]*ids.Descriptor, error) {
	return []*ids.Descriptor{{ID: ids.FirstUserRange, Generation: 1, Span: ids.UserSpace}}, nil
}

// Resolved implements backup.Cluster.
func (p Past) Resolved(context.Context, *ids.Descriptor, ids.Revision) (uint64, error) { return 0, nil }

// History implements backup.Cluster.
func (p Past) History(
	ctx context.Context, _ *ids.Descriptor, span ids.Span, floor, to ids.Revision, _ uint64,
	fn func(*kvevent.Event) bool,
) error {
	err := p.Archive.History(ctx, p.Point, span, floor, func(ev *kvevent.Event) bool {
		return ev.Rev > to || fn(ev)
	})
	if errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil {
		// The caller would resume after a timeout of the store. But the events so far are not verified, and may end
		// between two versions of one revision.
		return errors.New(err.Error())
	}
	return err
}
