package pipeline

import (
	"github.com/pontoon-kv/pontoon/internal/revision/nodeclaim"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TenureOf returns the nodeclaim.Tenure of a sequencer's response, which identifies the leader registrations that it
// confirms. It returns the zero value if the exchange has failed.
func TenureOf(a *Answer) nodeclaim.Tenure {
	if a.Err != nil {
		return nodeclaim.Tenure{}
	}
	return nodeclaim.Tenure{Session: a.Session, Standings: a.Standings}
}

// Tenure is TenureOf for this response.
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

// Claiming reports whether the range can make a claim from a sequencer response that it has not requested itself.
func (pl *Pipeline) Claiming() bool {
	return pl.ready && pl.registered && pl.owner.Gate() != GateClosed
}

// Share makes a claim from a sequencer response that the node has requested for all its ranges. The range must be
// Claiming, must have been confirmed by a response with the same nodeclaim.Tenure, and must have received all earlier
// responses.
func (pl *Pipeline) Share(a *Answer, c *Confirmation) {
	pl.Answered(&Exchanged{Term: pl.term, answer: *a, waiters: []*Confirmation{c}})
}
