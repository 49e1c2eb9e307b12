package rangegroup

import (
	"errors"
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/internal/nodeclaim"
	"github.com/pontoon-kv/pontoon/placement/sequencer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/pipeline"
)

// A node claim covers all ranges that the node leads with one exchange. Idle leaders are covered by their entries
// in the host's table, without a turn of their workers. The others get the answer through their inboxes:
//
//	ClaimNode ──► exchange ──► table: changed since the cursor ─┬─ idle ───────────────────► claim
//	                                                            └─ busy ──► worker: visit ──┘
//
// A leader becomes idle only in a visit, and busy before it handles any request. So without node claims the table
// costs a write nothing.

// listing is a leader's place in the host's table. It belongs to the worker.
type listing struct {
	entry  *nodeclaim.Entry[*Replica] // nil until the leader has passed the fence
	tenure nodeclaim.Tenure           // in which it has passed the fence last
}

// visit brings the answer of a node claim to a leader that is not idle.
type visit struct {
	entry  *nodeclaim.Entry[*Replica] // the leader that it is for; nil: any
	answer *Answer
	// These are as in a pipeline.Confirmation.
	remote, unproven bool
	done             func(Claim, error)
}

var errUncovered = errors.New("the range needs an exchange of its own")

// ClaimNode makes a claim for the ranges in a span that this node leads. It lists those that have changed since
// the cursor. remote says that the claim is for another node. It shows what is final, not what is newest, so it
// must not serve reads. done is called exactly once and must not block.
func (h *Host) ClaimNode(span ids.Span, since nodeclaim.Cursor, remote bool, done func(*nodeclaim.Claim, error)) {
	h.seq.Join(Join{Auth: sequencer.Internal, Proof: sequencer.NoProof, Done: func(a Answer) {
		if a.Err != nil {
			done(nil, &ids.UnavailableError{Reason: "failed to reach the sequencer: " + a.Err.Error()})
			return
		}
		claim, pending := h.leaders.Changes(span, since, pipeline.TenureOf(&a))
		claim.Revision = a.Current
		var left atomic.Int64
		left.Store(int64(len(pending)) + 1)
		finish := func() {
			if left.Add(-1) == 0 {
				done(claim, nil)
			}
		}
		for _, p := range pending {
			v := &visit{entry: p.Entry, answer: &a, remote: remote, unproven: true}
			v.done = func(c Claim, err error) {
				if err == nil && c.Safe() >= claim.Revision {
					p.Range.State, p.Range.Index = nodeclaim.Busy, c.Index
				}
				finish()
			}
			p.Owner.postVisit(v)
		}
		finish()
	}})
}

func (r *Replica) postVisit(v *visit) {
	turn, ok := r.inbox.push(event{visit: v})
	if !ok {
		v.done(Claim{}, errUncovered)
	} else if turn {
		r.schedule()
	}
}

// visit lets the leader claim with the answer of a node claim, and marks it as idle if it is. l may be nil.
func (l *lead) visit(r *Replica, g group, v *visit) {
	if l == nil || l.listing.entry == nil || v.entry != nil && v.entry != l.listing.entry ||
		l.listing.tenure != pipeline.TenureOf(v.answer) || !l.pipeline.Claiming() {
		v.done(Claim{}, errUncovered)
		return
	}
	l.pipeline.Share(v.answer, &pipeline.Confirmation{
		Generation: r.desc.Generation, Remote: v.remote, Unproven: v.unproven, Done: v.done,
	})
	if l.change == nil && l.transfer == 0 && l.pipeline.Idle() {
		last := l.pipeline.Last()
		g.TellCommit(last) // later claims will not ask the worker, but followers wait for this index
		r.idleClaim.Store(&idleClaim{index: last, generation: r.desc.Generation, tenure: l.listing.tenure})
		r.host.leaders.SetIdle(l.listing.entry, last, l.listing.tenure)
	}
}

// passedFence notes the tenure of an answer that the leader has got for its own range.
func (l *lead) passedFence(r *Replica, t nodeclaim.Tenure) {
	if t == (nodeclaim.Tenure{}) {
		return
	}
	if l.listing.tenure = t; l.listing.entry == nil {
		l.listing.entry = r.host.leaders.Add(r, r.id, r.desc.Span)
	}
}

// setBusy must be called before anything that may lead to a revision, a lock or a change of the range.
func (l *lead) setBusy(r *Replica) {
	if r.idleClaim.Load() != nil {
		r.idleClaim.Store(nil)
		r.host.leaders.SetBusy(l.listing.entry)
	}
}

// unlist ends the leader's entry.
func (l *lead) unlist(r *Replica) {
	r.idleClaim.Store(nil)
	if l.listing.entry != nil {
		r.host.leaders.Remove(l.listing.entry)
	}
	l.listing = listing{}
}
