package archive

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"

	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/backup/restore"
	"github.com/pontoon-kv/pontoon/internal/revision/jump"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

const (
	// BumpDefault passes every revision that clients have seen; see jump.MeansPast.
	BumpDefault = jump.Restore
	// bumpStep is the unit in which a bump grows if it does not pass the last backup.
	bumpStep = 1_000_000_000
	// orphanTTL is the time to live in seconds of a lease that a key names and that no backup has. Without a
	// record, nothing would ever delete the key.
	orphanTTL = 60
)

// History is what a new cluster is restored from: everything at a point.
type History struct {
	a      *Archive
	point  *Point
	header restore.Header
}

var _ restore.Indexed = (*History)(nil)

// Restore prepares the restore of a new cluster from a point for all keys. It checks that the pieces exist, but
// reads only those that leaseNamespaces needs: each node reads and verifies its own.
//
// The cluster begins bump revisions ahead of the point or, if jump.MeansPast, past all earlier revisions. It has no
// history. With bump 0 it keeps its revisions and its history; only the last backup allows that, because clients have
// seen later revisions than those of others.
// auth are the users and roles of the new cluster, such as those that Archive.UsersAt returns.
func (a *Archive) Restore(
	ctx context.Context, p *Point, bump ids.Revision, auth etcdfile.Auth,
) (*History, error) {
	l, err := a.list(ctx)
	if err != nil {
		return nil, err
	}
	last := max(l.newest.Revision, p.Revision)
	if bump < 0 || bump > revisionMax-last {
		return nil, fmt.Errorf("invalid revision bump: too large for a backup at revision %d", last)
	}
	h := &History{a: a, point: p}
	first := firstRevision(p.Revision, last, bump)
	h.header = restore.Header{Revision: first, Floor: first, Auth: auth, OrphanTTL: orphanTTL}
	if jump.MeansPast(uint64(bump)) {
		h.header.Revision = p.Revision
		h.header.Floor = p.Revision
		h.header.JumpPast = last
	}
	if bump == 0 {
		if p.Revision != last {
			return nil, fmt.Errorf("revisions can be kept only from the last backup, at %d: clients have "+
				"seen what was written after revision %d", last, p.Revision)
		}
		h.header.Floor = p.Floor
	}
	h.header.Auth.Floors = auth.FloorsAbove(h.header.Floor)
	files := p.files()
	if err := a.present(ctx, files); err != nil {
		return nil, err
	}
	for _, f := range files { // check all pieces, so that a node that reads none fails like the others
		if _, err := a.identitiesFor(f.name); err != nil {
			return nil, err
		}
	}
	attached, err := h.leaseNamespaces(ctx)
	if err != nil {
		return nil, err
	}
	for _, l := range attached.Resolve(p.leaseRecords(auth), orphanTTL) {
		h.header.Leases = append(h.header.Leases, restore.Lease(l))
	}
	for _, e := range h.Extents(nil) {
		h.header.Bytes += e.Read
	}
	h.header.ID, err = h.identify(files)
	return h, err
}

// files returns the pieces of a point.
func (p *Point) files() (out []file) {
	for _, l := range p.within(ids.UserSpace) {
		for _, part := range l {
			out = append(out, part.piece.file())
		}
	}
	return out
}

// identify hashes everything that determines what the nodes write. No node sees all of the data, so the checksums
// of the pieces stand for it.
func (h *History) identify(files []file) (id [sha256.Size]byte, err error) {
	p, sum := h.point, sha256.New()
	fmt.Fprintf(sum, "%s%s %d %d %d %v\n",
		p.top.Cluster, p.top.History, p.Revision, h.header.Revision, h.header.Floor, h.header.Leases)
	for _, f := range files {
		fmt.Fprintf(sum, "%x\n", f.sha256)
	}
	known := h.Attachments(func(lease int64, span ids.Span) {
		fmt.Fprintf(sum, "%d %x %x\n", lease, span.Start, span.End)
	})
	fmt.Fprintln(sum, known)
	if !h.header.Auth.IsZero() {
		err = json.NewEncoder(sum).Encode(h.header.Auth)
	}
	return [sha256.Size]byte(sum.Sum(nil)), err
}

// revisionMax leaves room for the writes of the new cluster.
const revisionMax = 1 << 62

// firstRevision returns the revision at which a cluster begins that is restored from at. Its nodes are
// imported one at a time, perhaps while the old cluster still makes backups, and all must get the same
// result. So it depends on the last backup only if that has used up half of the bump, and then in large steps.
func firstRevision(at, last, bump ids.Revision) ids.Revision {
	first := at + bump
	if short := last + bump/2 - first; short > 0 || short == 0 && last > at {
		first += (short/bumpStep + 1) * bumpStep
	}
	return first
}

// SetSettings gives the new cluster settings. They become part of its identity.
func (h *History) SetSettings(settings map[string][]byte) {
	if len(settings) == 0 {
		return
	}
	h.header.Settings = settings
	h.header.ID = sha256.Sum256(fmt.Appendf(nil, "%x %q", h.header.ID, settings)) // fmt sorts the keys
}

// Header implements restore.Source.
func (h *History) Header() restore.Header { return h.header }

// Versions implements restore.Source.
func (h *History) Versions(ctx context.Context, fn func(*restore.Version) error) error {
	return h.read(ctx, ids.UserSpace, 0, "", fn)
}

// Read implements restore.Indexed.
func (h *History) Read(ctx context.Context, span ids.Span, tempDir string, fn func(*restore.Version) error) error {
	return h.read(ctx, span, h.header.Floor, tempDir, fn)
}

func (h *History) read(
	ctx context.Context, span ids.Span, floor ids.Revision, tempDir string, fn func(*restore.Version) error,
) error {
	m, err := h.a.stream(ctx, h.point, span, floor, tempDir)
	if err != nil {
		return err
	}
	defer m.close()
	var v restore.Version
	for {
		ev, err := m.next()
		if ev == nil || err != nil {
			return err
		}
		v = restore.Version{Key: ids.EtcdKey(ev.Key), Version: storage.Version{
			Mod: ev.Rev, Op: ev.Op, Tombstone: ev.Tombstone,
			Create: ev.Create, Version: ev.Version, Lease: ev.Lease, Value: ev.Value,
		}}
		if err := fn(&v); err != nil {
			return err
		}
	}
}
