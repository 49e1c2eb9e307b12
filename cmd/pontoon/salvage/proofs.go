package salvage

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"sort"

	"github.com/pontoon-kv/pontoon/cluster/recovery"
	"github.com/pontoon-kv/pontoon/cluster/recovery/claimfile"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// piece is a span of keys for which one directory has all writes up to a revision. Pieces are independent of ranges, which
// may have split, merged and moved between the moments of the directories.
type piece struct {
	from     *copied
	span     ids.Span
	complete ids.Revision
	// last is the newest write that the proof covers. Versions between it and complete were written after a restore.
	last  ids.Revision
	floor ids.Revision // earlier states may have been garbage-collected
	// unsure says that the proof may date from after a restore, and inferred that it comes from survivors.infer.
	unsure, inferred bool
}

// inspect records the replicas of a copy, and what their applied state proves. It must precede the replay of log tails,
// which may apply entries that were never committed.
func (c *copied) inspect() (err error) {
	reused, err := recovery.DropReusedRevisions(c.data)
	if err != nil {
		return err
	}
	c.reused = cmp.Or(c.reused, reused) // a second inspection finds none
	c.applied = nil
	if c.found, err = recovery.Scan(c.origin.Node, c.data, c.meta); err != nil {
		return err
	}
	for _, r := range ofUserKeys(c.found) {
		claim, err := c.claim(r, max(r.MaxRevision, 1))
		if err != nil {
			return err
		}
		c.applied, c.seen = append(c.applied, claim), max(c.seen, r.MaxRevision)
	}
	if len(c.damage) == 0 { // otherwise the files may describe what the engine has lost
		c.recorded, err = claimfile.Read(c.cfg.FS, c.cfg.EngineDir())
	}
	return err
}

// claim returns the claim of a replica that has all writes up to a revision, except those of transactions that hold locks.
func (c *copied) claim(r *recovery.Replica, rev ids.Revision) (claimfile.Claim, error) {
	view, d := c.data.View(), r.Desc
	defer view.Close()
	rev, _, err := recovery.BelowLocks(view, d.Span, rev)
	return claimfile.Claim{
		Range: d.ID, Generation: d.Generation, Index: r.Applied, Span: d.Span, Revision: max(rev, 1), Last: r.MaxRevision,
	}, err
}

// ofUserKeys returns the replicas of user keys, in key order.
func ofUserKeys(all []*recovery.Replica) []*recovery.Replica {
	out := slices.DeleteFunc(slices.Clone(all), func(r *recovery.Replica) bool {
		return r.Desc.ID == ids.PlacementRange || !ids.UserSpace.Covers(r.Desc.Span)
	})
	slices.SortFunc(out, func(a, b *recovery.Replica) int { return bytes.Compare(a.Desc.Span.Start, b.Desc.Span.Start) })
	return out
}

// pieces returns everything that the directories prove. The committed entries of log tails count only if the directories
// have one history.
func (v *survivors) pieces(ctx context.Context, oneHistory bool) (out []piece, err error) {
	inferred, err := v.infer()
	if err != nil {
		return nil, err
	}
	epoch, ran := v.restoredEpoch()
	misled := slices.ContainsFunc(groups(v.plan), func(r *recovery.Range) bool { return v.rolledBackQuorum(r) != nil })
	for _, h := range v.histories {
		c := h.copied
		restarted := ran && (misled || c.rolledBack) // an old minority cannot have misled the others
		var recorded []claimfile.Claim
		for _, f := range c.recorded {
			if restarted && c.misled && f.LastEpoch > epoch {
				continue // the node may have kept running through the restore
			}
			if !restarted || f.FirstEpoch <= epoch && (!c.rolledBack || f.Incarnation <= c.imagedIn) {
				recorded = append(recorded, f.Claims...)
			}
		}
		if oneHistory && !restarted {
			recorded = append(recorded, h.tailClaims()...)
		}
		replicas, err := c.applyClaimed(ctx, recorded)
		if err != nil {
			return nil, c.unusable(err)
		}
		replicas = slices.DeleteFunc(replicas, func(r *recovery.Replica) bool {
			return r.Quarantined && !slices.ContainsFunc(v.plan.Ranges, func(g *recovery.Range) bool {
				return g.ID == r.Desc.ID && g.Survivor.Node == r.Node
			})
		})
		out = appendPieces(out, piece{from: c}, recorded, replicas)
		out = appendPieces(out, piece{from: c, unsure: restarted}, c.applied, replicas)
		out = appendPieces(out, piece{from: c, unsure: restarted, inferred: true}, inferred[c], replicas)
	}
	return out, nil
}

// tailClaims returns the claims in the committed entries that the replicas had not applied durably.
func (h *history) tailClaims() (out []claimfile.Claim) {
	for _, r := range h.replicas {
		if d := r.Desc; r.tail.Resolved > 0 {
			out = append(out, claimfile.Claim{
				Range: d.ID, Generation: d.Generation, Index: r.tail.Index, Span: d.Span,
				Revision: r.tail.Resolved, Last: max(r.MaxRevision, r.tail.Last),
			})
		}
	}
	return out
}

// dropUndatedClaims drops the recorded claims if they may all date from after a restore, and reports whether there were any.
// That is so for images of 0.4.0 on which a later release has run: they had no marks that could show the rollback.
func (v *survivors) dropUndatedClaims() (dropped bool) {
	if v.catalog.Has(catalog.FeatureDiskChecks) || slices.ContainsFunc(v.copies, func(c *copied) bool { return c.rolledBack }) {
		return false
	}
	for _, c := range v.copies {
		dropped, c.recorded = dropped || len(c.recorded) > 0, nil
	}
	return dropped
}

// restoredEpoch reports whether a node has become active on a directory that was rolled back. Such nodes may have formed
// quorums, and claimed revisions whose writes they lack. That needs a new epoch of the sequencer, so only starts that
// began by the returned epoch can be trusted.
func (v *survivors) restoredEpoch() (epoch uint64, restarted bool) {
	for _, c := range v.copies {
		if !c.rolledBack {
			continue
		}
		restarted = restarted || c.marks.LastStart() > c.imagedIn
		var last uint64
		for _, f := range c.recorded {
			if f.Incarnation <= c.imagedIn {
				last = f.LastEpoch
			}
		}
		if last > 0 && (epoch == 0 || last < epoch) {
			epoch = last
		}
	}
	return epoch, restarted
}

// applyClaimed applies the entries that claims rely on: applying is not synced, so the engine may be behind the claims. It
// returns the replicas of user keys.
func (c *copied) applyClaimed(ctx context.Context, claims []claimfile.Claim) ([]*recovery.Replica, error) {
	need := map[ids.RangeID]uint64{}
	for _, claim := range claims {
		need[claim.Range] = max(need[claim.Range], claim.Index)
	}
	all, err := recovery.Scan(c.origin.Node, c.data)
	behind := slices.DeleteFunc(slices.Clone(all), func(r *recovery.Replica) bool { return !r.HasTail() || r.Applied >= need[r.Desc.ID] })
	if len(behind) > 0 {
		if err = c.replay(ctx, behind); err == nil {
			all, err = recovery.Scan(c.origin.Node, c.data)
		}
	}
	return ofUserKeys(all), err
}

// appendPieces appends a piece like p for each replica that has keys of a claim, and is at least as new as the claim.
func appendPieces(out []piece, p piece, claims []claimfile.Claim, sorted []*recovery.Replica) []piece {
	for _, c := range claims {
		i := sort.Search(len(sorted), func(i int) bool { return bytes.Compare(sorted[i].Desc.Span.End, c.Span.Start) > 0 })
		for ; i < len(sorted) && sorted[i].Desc.Span.Overlaps(c.Span); i++ {
			r, d := sorted[i], sorted[i].Desc
			if c.HoldsFor(d, r.Applied) {
				p.span, p.complete, p.last = d.Span.Intersect(c.Span), c.Revision, c.Last
				p.floor = min(r.GCFloor, r.MaxRevision) // collection never changes the newest state
				out = append(out, p)
			}
		}
	}
	return out
}

// infer returns claims for the ranges whose replicas have left no record, as in 0.4.0. A node's replicas share one WAL, so
// a directory with revision R in any range was copied after R was issued. If that holds for a majority of a range's voters,
// its survivor has all that was committed by then. It may lack a write that was in flight, as after a power failure.
func (v *survivors) infer() (map[*copied][]claimfile.Claim, error) {
	out := map[*copied][]claimfile.Claim{}
	recorded := func(node ids.NodeID) bool { // a file of an earlier epoch may predate a rollback to 0.4.0
		files := v.on(node).recorded
		return len(files) > 0 && files[len(files)-1].LastEpoch >= v.catalog.Counters().Epoch
	}
	for _, r := range v.plan.Ranges {
		s := r.Survivor
		unrecorded := func(o *recovery.Replica) bool { return v.trusted(o.Node) && !recorded(o.Node) }
		if !ids.UserSpace.Covers(r.Span) || r.Discarded != nil || !slices.ContainsFunc(r.Replicas, unrecorded) {
			continue
		}
		var rev ids.Revision
		for _, candidate := range r.Replicas {
			seen := v.on(candidate.Node).seen
			later := func(node ids.NodeID) bool { return r.Has(node) && v.trusted(node) && v.on(node).seen >= seen }
			if r.Quorum(later) {
				rev = max(rev, seen)
			}
		}
		c := v.on(s.Node)
		claim, err := c.claim(s, rev)
		if err != nil {
			return nil, c.unusable(err)
		}
		claim.Span = r.Span
		out[c] = append(out[c], claim)
	}
	return out, nil
}
