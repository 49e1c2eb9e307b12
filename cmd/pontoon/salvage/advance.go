package salvage

import (
	"context"
	"math"
	"math/bits"
	"slices"

	"github.com/pontoon-kv/pontoon/cluster/recovery"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

// Claims always lag, so on their own they would drop the last writes of every recovery. Two more facts prove a revision:
//
//   - A range has every committed write if each of its quorums includes a survivor.
//   - A revision that one log entry has written is complete wherever it is found. If all revisions from the proven one up
//     to R are of that kind, no range can lack a write up to R.

// newestIsConsistent reports whether the survivors of stopped nodes have the state of one revision, once their undecided
// transactions are resolved.
func (v *survivors) newestIsConsistent(ctx context.Context, s *Survey) (bool, error) {
	newest := v.newestSaved()
	if max(v.usersLimit(), 1) < newest {
		return false, nil
	}
	inDoubt, err := v.inDoubt(s)
	if err != nil {
		return false, err
	}
	// Otherwise an outcome may be lost that some participants have applied.
	locksResolve := len(inDoubt) == 0 && len(s.Lost) == 0
	lacksCommits := func(r *recovery.Range) bool { return !v.hasAllCommits(r) }
	if locksResolve && !slices.ContainsFunc(v.userRanges(), lacksCommits) {
		return true, nil
	}
	pieces, err := v.pieces(ctx, true)
	if err != nil {
		return false, err
	}
	if pieces, err = v.appendQuorumPieces(pieces, newest); err != nil {
		return false, err
	}
	for _, r := range v.userRanges() {
		if locksResolve && v.hasAllCommits(r) {
			pieces = append(pieces, v.survivorPiece(r, newest))
		}
	}
	rev, _ := proven(intervals(pieces))
	rev, err = v.advance(rev)
	return rev >= newest, err
}

func (v *survivors) userRanges() []*recovery.Range {
	return slices.DeleteFunc(slices.Clone(v.plan.Ranges), func(r *recovery.Range) bool { return !ids.UserSpace.Covers(r.Span) })
}

// newestSaved returns the newest revision that the survivors have written or decided.
func (v *survivors) newestSaved() ids.Revision {
	newest := recovery.DecidedMark(v.catalog)
	for _, r := range v.userRanges() {
		newest = max(newest, r.Survivor.MaxRevision)
	}
	return newest
}

// hasAllCommits reports whether every quorum of a range includes a survivor that is not an old copy.
func (v *survivors) hasAllCommits(r *recovery.Range) bool {
	count := v.count(r)
	if r.Discarded != nil || 2*count.Found < count.Votes || !r.SawAllCommits(v.reliable) {
		return false
	}
	// Half of the voters are enough only if the others cannot have continued with an earlier configuration.
	return count.Whole() || slices.ContainsFunc(v.on(r.Survivor.Node).found, func(before *recovery.Replica) bool {
		sameVoters := slices.Equal(before.Voters, r.Survivor.Voters) && len(before.Outgoing) == 0
		return sameVoters && before.Desc.ID != ids.PlacementRange && before.Desc.Span.Contains(r.Span.Start)
	})
}

// appendQuorumPieces appends pieces for the ranges that have all commits. Only their locks keep them below newest.
func (v *survivors) appendQuorumPieces(out []piece, newest ids.Revision) ([]piece, error) {
	for _, r := range v.userRanges() {
		if !v.hasAllCommits(r) {
			continue
		}
		c := v.on(r.Survivor.Node)
		claim, err := c.claim(r.Survivor, newest)
		if err != nil {
			return nil, c.unusable(err)
		}
		out = append(out, v.survivorPiece(r, claim.Revision))
	}
	return out, nil
}

// appendSurvivorPieces appends pieces for all ranges, which must be complete up to a revision.
func (v *survivors) appendSurvivorPieces(out []piece, complete ids.Revision) []piece {
	for _, r := range v.userRanges() {
		out = append(out, v.survivorPiece(r, complete))
	}
	return out
}

func (v *survivors) survivorPiece(r *recovery.Range, complete ids.Revision) piece {
	s := r.Survivor
	return piece{from: v.on(s.Node), span: r.Span, complete: complete, last: s.MaxRevision, floor: min(s.GCFloor, s.MaxRevision)}
}

// advance returns the last of the consecutive revisions after a proven one that each are whole in one survivor.
func (v *survivors) advance(proven ids.Revision) (ids.Revision, error) {
	whole := revisionSet{}
	for _, r := range v.userRanges() {
		s := r.Survivor
		if !r.Span.Covers(s.Desc.Span) {
			continue // it has missed a split, so any of its revisions may have keys that are read elsewhere
		}
		if err := v.addWrites(whole, r, max(proven, s.Mark)); err != nil {
			return 0, err
		}
	}
	for proven < math.MaxInt64 && whole.has(proven+1) {
		proven++
	}
	return proven, nil
}

// countWritesAfter counts the later revisions that the survivors have written or decided.
func (v *survivors) countWritesAfter(rev ids.Revision) (int, error) {
	later := revisionSet{}
	for _, r := range v.userRanges() {
		if err := v.addWrites(later, r, rev); err != nil {
			return 0, err
		}
		if last := r.Survivor.MaxRevision; last > rev { // an anchor may have only the outcome
			later.add(last)
		}
	}
	for _, d := range v.catalog.Decisions() {
		for at, last := max(ids.Revision(d.Revision), rev+1), recovery.LastRevision(d); at <= last; at++ {
			later.add(at)
		}
	}
	return later.len(), nil
}

// addWrites adds the revisions of the versions that a range's survivor has after a revision.
func (v *survivors) addWrites(to revisionSet, r *recovery.Range, after ids.Revision) error {
	if after >= r.Survivor.MaxRevision {
		return nil
	}
	c := v.on(r.Survivor.Node)
	view := c.data.View()
	defer view.Close()
	err := view.Versions(r.Span, after, r.Survivor.MaxRevision, func(_ []byte, version *storage.Version) bool {
		to.add(version.Mod)
		return true
	})
	if err != nil {
		return c.unusable(err)
	}
	return nil
}

// usersLimit returns the newest revision whose keys may be saved with the surviving users. A later write may have relied
// on a revocation that they lack. It returns 0 if they lack one, and no recorded revision is known to precede it.
func (v *survivors) usersLimit() ids.Revision {
	// The logs show exactly whether a revocation is missing. The claim files lag, but tell which revisions preceded it.
	lacking := slices.ContainsFunc(v.plan.Ranges, func(r *recovery.Range) bool { return r.Survivor.AuthFence > v.users.Version() })
	var limit ids.Revision
	for _, c := range v.copies {
		for _, f := range c.recorded {
			for _, fence := range f.Fences {
				if fence.Version > v.users.Version() {
					lacking = true
				} else {
					limit = max(limit, fence.Revision)
				}
			}
		}
	}
	if !lacking || v.plan.Placement == nil {
		return math.MaxInt64
	}
	return limit
}

// revisionSet takes about a bit for each revision, because hours of writes may follow a proof.
type revisionSet map[ids.Revision]uint64

func (s revisionSet) add(rev ids.Revision) { s[rev/64] |= 1 << (rev % 64) }

func (s revisionSet) has(rev ids.Revision) bool { return s[rev/64]&(1<<(rev%64)) != 0 }

func (s revisionSet) len() (n int) {
	for _, word := range s {
		n += bits.OnesCount64(word)
	}
	return n
}
