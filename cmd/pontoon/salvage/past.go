package salvage

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/backup/etcddir"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/backup/etcdfile/saved"
	"github.com/pontoon-kv/pontoon/internal/revision/jump"
	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
	"google.golang.org/protobuf/proto"
)

// pastState presents the rewound keys as a backup.Cluster of one range, which it reads straight from the copies. Nothing
// runs on them, so there is no history to hold and nothing to wait for.
type pastState struct {
	v        *survivors
	rewound  *Rewound
	parts    []part         // in key order
	lost     []ids.Span     // the keys that have no part
	attached map[int64]bool // the leases of the keys that were read
}

// part says where, and at which revision, a span is read.
type part struct {
	from *copied
	span ids.Span
	at   ids.Revision
}

func (p *pastState) save(ctx context.Context, o *Options, use func(*backup.Snapshot) error) error {
	service, err := backup.New(p.v.withCatalog(backup.Config{
		FS: o.FS, Dir: o.FS.PathJoin(p.v.copies[0].cfg.DataDir, "salvage"), Logger: o.Logger, Cluster: p, Leases: p.leases,
		Members: func(context.Context) ([]etcdfile.Record, error) { return nil, nil }, // a restore names its own
		Auth: func(context.Context) (etcdfile.Auth, error) {
			users, err := etcddir.SaveUsers(p.v.usersCopy())
			return saved.At(users, p.rewound.Revision), err
		},
	}))
	if err != nil {
		return err
	}
	return errors.Join(service.Snapshot(ctx, backup.Options{Progress: o.Progress}, use), service.Close())
}

func (v *survivors) usersCopy() *auth.Copy {
	return (*auth.Copy)(nil).With(v.users.Since(0, false))
}

func (*pastState) PutHold(context.Context, uint64, time.Duration, string) (ids.Revision, error) {
	return 0, nil
}

func (*pastState) EndHold(context.Context, uint64) error { return nil }

func (*pastState) Resolved(context.Context, *ids.Descriptor, ids.Revision) (uint64, error) {
	return 0, nil
}

func (*pastState) Locate(_ context.Context, span ids.Span) ([]*ids.Descriptor, error) {
	return []*ids.Descriptor{{Span: span}}, nil
}

// Confirm skips ahead and compacts, so that clients which have seen the dropped writes have to list again.
func (p *pastState) Confirm(context.Context) (current, floor ids.Revision, err error) {
	last := max(p.rewound.Newest, p.v.catalog.Counters().Revision)
	current = ids.Revision(jump.Past(int64(last), time.Now()))
	return current, current, nil
}

// History returns only the live keys, because all history is compacted.
func (p *pastState) History(
	ctx context.Context, _ *ids.Descriptor, span ids.Span, _, _ ids.Revision, _ uint64, fn func(*kvevent.Event) bool,
) error {
	more := true
	for i := 0; i < len(p.parts) && more; i++ {
		part := p.parts[i]
		view := part.from.data.View()
		err := view.History(part.span.Intersect(span), part.at, part.at, func(key []byte, v *storage.Version) bool {
			if v.Tombstone {
				return true
			}
			if v.Lease != 0 {
				p.attached[v.Lease] = true
			}
			more = ctx.Err() == nil && fn(&kvevent.Event{
				Key: bytes.Clone(key), Rev: v.Mod, Op: v.Op, Create: v.Create, Version: v.Version, Lease: v.Lease, Value: bytes.Clone(v.Value),
			})
			return more
		})
		if view.Close(); err != nil {
			return part.from.unusable(err)
		}
	}
	return ctx.Err()
}

// leases returns the leases of the keys that have ended after the rewind's revision, and then the newest lease records, since
// they have no history. A lease that only keys name is recreated: from an older replica's record, or else by package backup.
func (p *pastState) leases(context.Context) (out []etcdfile.Lease, err error) {
	revoked, err := p.v.revokedLeases()
	if err != nil {
		return nil, err
	}
	hasKeys := func(id int64) bool { return p.attached[id] }
	out = backup.RevokedAfter(revoked, p.rewound.Revision, hasKeys) // not the snapshot's revision, which skips ahead
	add := func(l etcdfile.Lease) {
		out = append(out, l)
		delete(p.attached, l.ID)
	}
	for _, r := range p.v.plan.Ranges {
		err = errors.Join(err, p.v.on(r.Survivor.Node).eachLease(r.Span, add))
	}
	p.rewound.Recreated = slices.Sorted(maps.Keys(p.attached))
	for _, c := range p.v.copies {
		if len(c.damage) > 0 {
			continue
		}
		err = errors.Join(err, c.eachLease(ids.LeaseSpan, func(l etcdfile.Lease) {
			if p.attached[l.ID] {
				add(l)
			}
		}))
	}
	return p.v.withStrayLeases(out), err
}

func (c *copied) eachLease(span ids.Span, fn func(etcdfile.Lease)) error {
	if !span.Overlaps(ids.LeaseSpan) {
		return nil
	}
	view := c.data.View()
	defer view.Close()
	var corrupt error
	err := view.ScanSystem(span.Intersect(ids.LeaseSpan), func(key, value []byte) bool {
		if id, start, ok := ids.ParseLeaseKey(key); ok && start == nil {
			var record pontoonpb.LeaseRecord
			if corrupt = proto.Unmarshal(value, &record); corrupt == nil {
				fn(etcdfile.Lease{ID: id, TTL: record.Ttl, Owner: leaseowner.FromProto(record.Owner)})
			}
		}
		return corrupt == nil
	})
	if err = errors.Join(err, corrupt); err != nil {
		return c.unusable(err)
	}
	return nil
}
