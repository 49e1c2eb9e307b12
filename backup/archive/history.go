package archive

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/backup/restore"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
)

const (
	// BumpDefault is how far ahead of the restored revision a new cluster begins. The old cluster may have
	// been at later revisions than its last backup, and clients remember them.
	BumpDefault = 1_000_000_000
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

var _ restore.Source = (*History)(nil)

// Restore prepares the restore of a new cluster from a point for all keys, and verifies every piece of it. The
// cluster begins bump revisions ahead of the point, without history. With bump 0 it keeps its revisions and
// its history; only the last backup allows that, because clients have seen later revisions than those of
// others. auth are the users and roles of the new cluster, such as those that Archive.AuthAt returns.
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
	h.header = restore.Header{Revision: first, Floor: first, Auth: auth}
	if bump == 0 {
		if p.Revision != last {
			return nil, fmt.Errorf("revisions can be kept only from the last backup, at %d: clients have "+
				"seen what was written after revision %d", last, p.Revision)
		}
		h.header.Floor = p.Floor
	}
	known := make(map[int64]int64, len(p.Leases))
	for _, l := range p.Leases {
		known[l.ID] = l.TTL
	}
	err = h.each(ctx, func(ev *kvevent.Event) error {
		h.header.Bytes += int64(len(ev.Key) + len(ev.Value))
		if _, ok := known[ev.Lease]; !ok && ev.Lease != 0 {
			known[ev.Lease] = orphanTTL
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	for id, ttl := range known {
		h.header.Leases = append(h.header.Leases, restore.Lease{ID: id, TTL: ttl})
	}
	slices.SortFunc(h.header.Leases, func(a, b restore.Lease) int { return cmp.Compare(a.ID, b.ID) })
	id := fmt.Appendf(nil, "%s%s %d %d %d %v",
		p.top.Cluster, p.top.History, p.Revision, h.header.Revision, h.header.Floor, h.header.Leases)
	if !auth.IsZero() {
		users, err := json.Marshal(auth)
		if err != nil {
			return nil, err
		}
		id = append(id, users...)
	}
	h.header.ID = sha256.Sum256(id)
	return h, nil
}

// revisionMax leaves room for the writes of the new cluster.
const revisionMax = 1 << 62

// firstRevision returns the revision at which a cluster begins that is restored from at. Its nodes are
// imported one at a time, perhaps while the old cluster still makes backups, and all must get the same
// result. So it depends on the last backup only if that has used up half of the bump, and then in large steps.
func firstRevision(at, last, bump ids.Revision) ids.Revision {
	first := at + bump
	if short := last + bump/2 - first; short > 0 || short == 0 && last > at {
		first += (short/BumpDefault + 1) * BumpDefault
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
	return h.each(ctx, func(ev *kvevent.Event) error {
		return fn(&restore.Version{Key: ids.EtcdKey(ev.Key), Version: storage.Version{
			Mod: ev.Rev, Op: ev.Op, Tombstone: ev.Tombstone,
			Create: ev.Create, Version: ev.Version, Lease: ev.Lease, Value: ev.Value,
		}})
	})
}

// each calls fn for each version, one piece after the other.
func (h *History) each(ctx context.Context, fn func(*kvevent.Event) error) error {
	for _, l := range h.point.layers {
		s := &layerStream{a: h.a, ctx: ctx, parts: l.within(ids.UserSpace), to: h.point.Revision}
		for {
			ev, err := s.next()
			if err == nil && ev != nil {
				err = fn(ev)
			}
			if err != nil {
				s.close()
				return err
			}
			if ev == nil {
				break
			}
		}
	}
	return nil
}
