package pipeline

import "github.com/pontoon-kv/pontoon/internal/nodeclaim"

// TenureOf returns the tenure of an answer, or the zero value if the exchange has failed.
func TenureOf(a *Answer) nodeclaim.Tenure {
	if a.Err != nil {
		return nodeclaim.Tenure{}
	}
	return nodeclaim.Tenure{Session: a.Session, Standings: a.Standings}
}

// Tenure returns the tenure in which the range has passed the fence with this answer.
func (a *Exchanged) Tenure() nodeclaim.Tenure { return TenureOf(&a.answer) }

// Claiming reports whether the range can claim with the answer of an exchange that it has not joined itself.
func (pl *Pipeline) Claiming() bool {
	return pl.ready && pl.registered && pl.owner.Gate() != GateClosed
}

// Share makes a claim from the answer of an exchange that the node has joined for all its ranges. The range must
// be Claiming, must have passed the fence in the answer's tenure, and must have been given all earlier answers.
func (pl *Pipeline) Share(a *Answer, c *Confirmation) {
	pl.Answered(&Exchanged{Term: pl.term, answer: *a, waiters: []*Confirmation{c}})
}
