package pipeline

import (
	"github.com/pontoon-kv/pontoon/internal/revision/nodeclaim"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TenureOf returns the tenure of a sequencer's response, or the zero value if the exchange has failed.
func TenureOf(a *Answer) nodeclaim.Tenure {
	if a.Err != nil {
		return nodeclaim.Tenure{}
	}
	return nodeclaim.Tenure{Session: a.Session, Standings: a.Standings}
}

// Tenure returns the tenure in which this response has confirmed the range's leader.
func (a *Exchanged) Tenure() nodeclaim.Tenure { return TenureOf(&a.answer) }

// Current returns the response's current revision.
func (a *Exchanged) Current() ids.Revision { return a.answer.Current }

// Hold returns a revision below those of all unapplied writes of the range, or nodeclaim.NoHold. locked is true if it
// is the commit-after bound of a transaction. Queued requests do not count, because they get their revisions later.
func (pl *Pipeline) Hold() (hold ids.Revision, locked bool) {
	hold = nodeclaim.NoHold
	for _, b := range pl.batches {
		if b.entry {
			hold = min(hold, b.current)
		}
	}
	return pl.txns.Hold(hold)
}

// Claiming reports whether the range can make a claim from an exchange that it has not joined itself.
func (pl *Pipeline) Claiming() bool {
	return pl.ready && pl.registered && pl.owner.Gate() != GateClosed
}

// Share makes a claim from the response of an exchange that the node has joined for all its ranges. The range must be
// Claiming, must have been confirmed in the response's tenure, and must have received all earlier responses.
func (pl *Pipeline) Share(a *Answer, c *Confirmation) {
	pl.Answered(&Exchanged{Term: pl.term, answer: *a, waiters: []*Confirmation{c}})
}
