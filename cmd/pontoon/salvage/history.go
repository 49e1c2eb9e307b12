package salvage

import (
	"bytes"
	"context"
	"slices"
	"sort"

	"github.com/pontoon-kv/pontoon/cluster/recovery"
	"github.com/pontoon-kv/pontoon/cluster/recovery/claimfile"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

// history is what a directory knows to be committed. Other log entries may differ between the nodes of a healthy cluster.
type history struct {
	*copied
	replicas []*committedReplica // of user keys, in key order
	newest   ids.Revision        // of all its writes
	users    *userHistory        // nil without a replica of the placement group
}

type committedReplica struct {
	*recovery.Replica
	tail   recovery.Committed
	last   recovery.Write // its newest write; the revision is 0 if it has no writes
	proofs []piece
	// logged and lastLogged include the entries that are not known to be committed. They may have been acknowledged.
	logged     recovery.Committed
	lastLogged recovery.Write
}

// revealHistories is readHistories, with the omitted writes revealed if the nodes may have taken different paths.
func revealHistories(ctx context.Context, copies []*copied) ([]*history, error) {
	all, err := readHistories(copies)
	if err != nil || !slices.ContainsFunc(copies, (*copied).mayHaveForked) {
		return all, err
	}
	stale := false
	for _, h := range all {
		revealed, err := h.revealOmitted(ctx)
		if err != nil {
			return nil, h.unusable(err)
		}
		stale = stale || revealed
	}
	if stale {
		return readHistories(copies)
	}
	return all, nil
}

// mayHaveForked reports whether the directory was rolled back, or has been through a range recovery.
func (c *copied) mayHaveForked() bool {
	return c.rolledBack || slices.ContainsFunc(c.found, func(r *recovery.Replica) bool { return recovery.Rebuilds(r.Desc) > 0 })
}

// readHistories must precede the replay of log tails. It leaves out what may be corrupt.
func readHistories(copies []*copied) (all []*history, err error) {
	byRange := map[ids.RangeID][]*recovery.Replica{}
	for _, c := range copies {
		for _, r := range c.found {
			byRange[r.Desc.ID] = append(byRange[r.Desc.ID], r)
		}
	}
	for _, c := range copies {
		h := &history{copied: c}
		if len(c.damage) == 0 {
			if err := h.read(byRange); err != nil {
				return nil, c.unusable(err)
			}
		}
		all = append(all, h)
	}
	return all, nil
}

func (h *history) read(byRange map[ids.RangeID][]*recovery.Replica) (err error) {
	var claims []claimfile.Claim
	for _, f := range h.recorded {
		claims = append(claims, f.Claims...)
	}
	claimed := map[ids.RangeID]uint64{}
	for _, c := range claims {
		claimed[c.Range] = max(claimed[c.Range], c.Index)
	}
	var caughtUp []*recovery.Replica
	for _, found := range ofUserKeys(h.found) {
		if found.Quarantined {
			continue
		}
		r, id := &committedReplica{Replica: found}, found.Desc.ID
		if r.tail, err = recovery.ReadCommitted(h.data, id, max(claimed[id], replicated(found, byRange[id]))); err != nil {
			return err
		}
		if r.last, err = r.lastWrite(h.data, r.tail); err != nil {
			return err
		}
		if r.logged, err = recovery.ReadCommitted(h.data, id, found.Last.Index); err != nil {
			return err
		}
		if r.lastLogged, err = r.lastWrite(h.data, r.logged); err != nil {
			return err
		}
		applied := *found
		applied.Applied = r.tail.Index
		h.replicas, caughtUp = append(h.replicas, r), append(caughtUp, &applied)
		h.newest = max(h.newest, r.MaxRevision, r.last.Revision, r.tail.Omitted)
	}
	for _, p := range appendPieces(nil, piece{}, append(claims, h.applied...), caughtUp) {
		if r := h.replicaOf(p.span.Start); r != nil {
			r.proofs = append(r.proofs, p)
		}
	}
	h.users, err = h.readUsers(byRange[ids.PlacementRange])
	return err
}

// revealOmitted applies the committed entries whose writes cannot be read from the log, such as the deletion of a prefix.
// It reports whether there were any, in which case the history is out of date.
func (h *history) revealOmitted(ctx context.Context) (bool, error) {
	targets := map[ids.RangeID]uint64{}
	batch := h.data.NewBatch()
	defer batch.Close()
	for _, r := range h.replicas {
		if r.tail.Omitted == 0 {
			continue
		}
		state, _, err := h.data.Range(r.Desc.ID)
		if err != nil {
			return false, err
		}
		state.HardState.Commit = &r.tail.Index
		batch.SetHardState(r.Desc.ID, state.HardState)
		targets[r.Desc.ID] = r.tail.Index
	}
	if len(targets) == 0 {
		return false, nil
	}
	if err := batch.Commit(true); err != nil {
		return false, err
	}
	if err := h.apply(ctx, targets); err != nil {
		return false, err
	}
	return true, h.inspect()
}

// replicated returns a replica's last index if a majority has that entry, or else 0. The commit index is not synced.
func replicated(r *recovery.Replica, all []*recovery.Replica) uint64 {
	have := 0
	for _, o := range all {
		if o.Last == r.Last && slices.Contains(r.Voters, uint64(o.ID)) {
			have++
		}
	}
	if len(r.Outgoing) > 0 || have <= len(r.Voters)/2 {
		return 0
	}
	return r.Last.Index
}

func (r *committedReplica) lastWrite(e *storage.Engine, tail recovery.Committed) (last recovery.Write, err error) {
	for w := range tail.Writes {
		if w.Revision > last.Revision || w.Revision == last.Revision && w.Key < last.Key {
			last = w
		}
	}
	if last.Revision >= r.MaxRevision {
		return last, nil
	}
	view := e.View()
	defer view.Close()
	err = view.Versions(r.Desc.Span, r.MaxRevision-1, r.MaxRevision, func(key []byte, v *storage.Version) bool {
		if !v.Replaced {
			last = recovery.WriteOf(key, v)
		}
		return v.Replaced
	})
	return last, err
}

func (h *history) replicaOf(key []byte) *committedReplica {
	i := sort.Search(len(h.replicas), func(i int) bool { return bytes.Compare(h.replicas[i].Desc.Span.End, key) > 0 })
	if i == len(h.replicas) || !h.replicas[i].Desc.Span.Contains(key) {
		return nil
	}
	return h.replicas[i]
}

// newestLogged returns the newest revision that the replica or its log has.
func (r *committedReplica) newestLogged() ids.Revision { return max(r.MaxRevision, r.logged.Last) }

// complete reports whether the replica has all writes of its own history to a key, up to a revision.
func (r *committedReplica) complete(key []byte, rev ids.Revision) bool {
	return rev <= r.tail.Resolved || slices.ContainsFunc(r.proofs, func(p piece) bool { return rev <= p.complete && p.span.Contains(key) })
}

// overtook reports whether the replica would have the newest write of another one if they shared a history, because it has
// applied more of their range's log. Unlike complete, it needs no claim, which the follower of an idle range may lack.
func (r *committedReplica) overtook(e *storage.Engine, other *committedReplica) (bool, error) {
	sameLog := r.Desc.ID == other.Desc.ID && recovery.Rebuilds(r.Desc) == recovery.Rebuilds(other.Desc)
	if !sameLog || r.Applied < other.tail.Index && r.tail.AppliedTerm <= other.Last.Term {
		return false, nil
	}
	view := e.View()
	defer view.Close()
	// Old disks that run may resolve a transaction earlier in their log than the original nodes did.
	final, _, err := recovery.BelowLocks(view, r.Desc.Span, other.last.Revision)
	return final == other.last.Revision, err
}

// presence is what a replica shows of a write.
type presence int

const (
	present     presence = iota // or hidden in an entry that cannot be read
	absent                      // possibly because the replica lags
	overwritten                 // by a version that a compaction has kept, so the write may have existed
	vanished                    // the key is gone, and so is its history
)

func (r *committedReplica) find(e *storage.Engine, w recovery.Write) (presence, error) {
	view, key := e.View(), []byte(w.Key)
	defer view.Close()
	found := r.tail.Writes[w] || w.Revision <= r.tail.Omitted
	err := view.VersionsOf([][]byte{key}, w.Revision-1, w.Revision, func(key []byte, v *storage.Version) bool {
		found = found || recovery.WriteOf(key, v) == w
		return !found
	})
	switch {
	case err != nil || found:
		return present, err
	case w.Revision > r.GCFloor, w.Revision > max(r.MaxRevision, r.last.Revision):
		return absent, nil
	}
	kept, live, err := view.Get(key, r.GCFloor, storage.ScanOptions{})
	switch {
	case live && kept.Mod <= w.Revision:
		return absent, err
	case live:
		return overwritten, err
	case w.Tombstone:
		return present, err
	}
	return vanished, err
}

// awaits reports whether a write that the replica lacks is in flight there: in its log, or in a transaction with locks.
func (r *committedReplica) awaits(e *storage.Engine, w recovery.Write) (bool, error) {
	view := e.View()
	defer view.Close()
	unlocked, _, err := recovery.BelowLocks(view, r.Desc.Span, w.Revision)
	return r.logged.Writes[w] || unlocked < w.Revision, err
}

// excludes reports whether the replica's history has continued without the newest write of another one, which it lacks.
func (r *committedReplica) excludes(e *storage.Engine, other *committedReplica) (bool, error) {
	if r.complete([]byte(other.last.Key), other.last.Revision) {
		return true, nil
	}
	return r.overtook(e, other)
}

// hasWriteIn reports whether the directory still has any version in (from, to].
func (h *history) hasWriteIn(from, to ids.Revision) (found bool, err error) {
	view := h.data.View()
	defer view.Close()
	err = view.Versions(ids.UserSpace, from, to, func([]byte, *storage.Version) bool { found = true; return false })
	return found, err
}
