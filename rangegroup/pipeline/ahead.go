package pipeline

import (
	"slices"

	"github.com/pontoon-kv/pontoon/internal/revision/vouch"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// highWater is the greatest revision that a range has written or claimed, in any term.
//
// The sequencer has issued every revision that a range knows, so a proven response is never below one. If it is, the
// disks of the placement group are older than those of the range. No replica could apply an entry with such revisions,
// and a read at them would miss acknowledged writes, so the leader rejects both.
type highWater struct {
	reached  ids.Revision
	wasAhead bool
}

// Raise reports a revision that the replica has applied, or has served reads at.
func (w *highWater) Raise(rev ids.Revision) { w.reached = max(w.reached, rev) }

// Ahead reports whether the range has been ahead of the sequencer.
func (w *highWater) Ahead() bool { return w.wasAhead }

// bound returns the revision that the new revisions of a batch must exceed.
func (w *highWater) bound(b *batch) ids.Revision {
	bound := w.reached
	for i := 0; b.steps && i < len(b.items); i++ {
		if s := b.items[i].txn; s != nil {
			bound = max(bound, s.CommitAfter)
		}
	}
	return bound
}

// reject handles a response whose current revision is below reached. It fails the readers, and all requests that
// are not appended. Until a response is high enough, the leader counts as unregistered, so
// every entry waits for a proven one.
func (w *highWater) reject(pl *Pipeline, a *Answer, reached ids.Revision, readers []*Confirmation) {
	pl.flush()
	pl.retryLater()
	pl.registered = false
	if a.Proof.State() != vouch.Proven { // it may only be a deposed sequencer
		pl.confirms = slices.Concat(readers, pl.confirms)
		return
	}
	w.wasAhead = true
	err := status.Errorf(codes.FailedPrecondition, "pontoon: range %d has seen revision %d, but the sequencer is at %d: the "+
		"data directories are from different moments; stop all nodes, and run pontoon salvage --rewind on all directories",
		pl.id, reached, a.Current)
	for _, c := range readers {
		c.Done(Claim{}, err)
	}
	pl.queue.remove(func(p *Proposal) bool {
		pl.drop(p, err)
		return true
	})
}
