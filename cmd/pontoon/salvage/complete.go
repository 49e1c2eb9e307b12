package salvage

import (
	"context"
	"errors"
	"slices"

	"github.com/pontoon-kv/pontoon/cluster/recovery"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

// keepCompleteSide returns the survivors of the side that has taken writes, if it has all writes of the other directories
// too. Otherwise it returns the refusal. Refusing always would be simpler, but old copies delete keys without any client
// when leases expire, and nothing tells that from a revocation.
func (f *fork) keepCompleteSide(ctx context.Context) (*survivors, error) {
	if f.writer == nil {
		return nil, f.refusal()
	}
	side := f.sides[slices.IndexFunc(f.sides, func(side []*history) bool { return slices.Contains(side, f.writer) })]
	v, err := pickSurvivors(ctx, slices.DeleteFunc(slices.Clone(f.all), func(h *history) bool { return !slices.Contains(side, h) }))
	if err != nil {
		return nil, err
	}
	for _, h := range f.all {
		if slices.Contains(side, h) {
			continue
		}
		covered, err := v.cover(ctx, h)
		if err != nil {
			return nil, h.unusable(err)
		}
		if !covered {
			return nil, f.refusal()
		}
	}
	// Without the witnesses, the side is an ordinary cluster.
	for _, c := range v.copies {
		c.misled = false
		c.refutedIn = 0
	}
	for _, c := range v.copies {
		c.compareMarks(v.copies)
	}
	v.fork = f
	return v, nil
}

// cover reports whether the survivors have all writes of a directory, including those that may not be committed.
func (v *survivors) cover(ctx context.Context, h *history) (bool, error) {
	if len(h.damage) > 0 || h.users != nil && !includes(v.users, h.users.logged) {
		return false, nil
	}
	replicas, err := h.replayWithin(ctx, ids.UserSpace)
	if err != nil {
		return false, err
	}
	for _, r := range replicas {
		if covered, err := v.coverReplica(h, r); !covered || err != nil {
			return false, err
		}
	}
	return true, nil
}

// coverReplica compares the newest writes of a replica that has applied its log. If the survivors have these, the replica
// stopped before the fork.
func (v *survivors) coverReplica(h *history, r *recovery.Replica) (bool, error) {
	view := h.data.View()
	defer view.Close()
	_, locks, err := recovery.BelowLocks(view, r.Desc.Span, r.MaxRevision)
	if err != nil || locks > 0 { // their transactions may have committed
		return false, err
	}
	covered := true
	var findErr error
	from := max(r.MaxRevision-earlierRevisions, 0)
	err = view.Versions(r.Desc.Span, from, r.MaxRevision, func(key []byte, version *storage.Version) bool {
		if !version.Replaced {
			covered, findErr = v.have(recovery.WriteOf(key, version))
		}
		return covered
	})
	if err != nil || !covered {
		return false, errors.Join(err, findErr)
	}
	for _, kept := range v.userRanges() {
		if changed, err := h.compactedChange(r, v.on(kept.Survivor.Node), kept.Span); changed || err != nil {
			return false, err
		}
	}
	if r.MaxRevision <= 1 || r.MaxRevision > r.GCFloor {
		return true, nil
	}
	// A compaction leaves no trace of a deletion.
	return h.hasWriteIn(r.MaxRevision-1, r.MaxRevision)
}

// have reports whether the survivors provably have a write.
func (v *survivors) have(w recovery.Write) (bool, error) {
	survivor := v.survivorOf([]byte(w.Key))
	if survivor == nil {
		return false, nil
	}
	found, err := survivor.find(v.on(survivor.Node).data, w)
	return err == nil && found == present, err
}

// savesEverything reports whether the file will have all writes of the survivors, and all ranges.
func (v *survivors) savesEverything(s *Survey) bool {
	if len(s.Lost) > 0 || s.Missing != nil {
		return false
	}
	r := s.Rewound
	return r == nil || r.Revision >= r.Newest && len(r.Caveats) == 0
}
