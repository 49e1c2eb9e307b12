package pipeline

import (
	"github.com/pontoon-kv/pontoon/internal/revision/nodeclaim"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TenureOf returns the tenure of an answer, or the zero value if the exchange has failed.
func TenureOf(a *Answer) nodeclaim.Tenure {
	if a.Err != nil {
		return nodeclaim.Tenure{}
	}
	return nodeclaim.Tenure{Session: a.Session, Standings: a.Standings}
}

// Tenure returns the tenure in which the range has passed the fence with this answer.
func (a *Exchanged) Tenure() nodeclaim.Tenure { return TenureOf(&a.answer) }

// Current returns the answer's current revision.
func (a *Exchanged) Current() ids.Revision { return a.answer.Current }

// Hold returns a revision below all that the range has in progress and has not applied, or nodeclaim.NoHold. locked
// says that it is the commit-after bound of a transaction. Queued requests have no hold, because they ask for their
// revisions later.
func (pl *Pipeline) Hold() (hold ids.Revision, locked bool) {
	hold = nodeclaim.NoHold
	for _, s := range pl.batches {
		if s.entry {
			hold = min(hold, s.current)
		}
	}
	return pl.txns.Hold(hold)
}

// Claiming reports whether the range can claim with the answer of an exchange that it has not joined itself.
func (pl *Pipeline) Claiming() bool {
	return pl.ready && pl.registered && pl.owner.Gate() != GateClosed
}

// Share makes a claim from the answer of an exchange that the node has joined for all its ranges. The range must
// be Claiming, must have passed the fence in the answer's tenure, and must have been given all earlier answers.
func (pl *Pipeline) Share(a *Answer, c *Confirmation) {
	pl.Answered(&Exchanged{Term: pl.term, answer: *a, waiters: []*Confirmation{c}})
}
