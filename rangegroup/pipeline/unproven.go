package pipeline

import (
	"slices"

	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
	"github.com/pontoon-kv/pontoon/internal/revision/vouch"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/request"
)

// A response of the sequencer may arrive before its proof. It then shows what is final, but not what is newest:
// the sequencer may be deposed. Responses are taken in order, and by default one waits for its proof, as if it
// had arrived later. Three kinds are taken at once, so that they do not hold up what is behind them:
//
//   - A claim. Its index and locks are fixed at once, and its reader gets it when it is proven, unless the
//     reader proves it itself.
//   - A batch without an entry. Its clients get their responses when it is proven.
//   - A batch whose entry a follower can prove: see early.go.
//
// A leader that is not registered takes nothing unproven, because its predecessor may still serve.

// unproven holds the sequencer responses and the results that wait until the sequencer's leadership is proven.
type unproven struct {
	pl *Pipeline

	answers []*Exchanged // responses that are not handled yet, in order
	results []awaited    // computed, but withheld from their clients
	watched *vouch.Proof // the last proof that was asked to wake the pipeline when it ends
	almost  *vouch.Proof // the last proof that was asked to wake it when only one vouch is missing
}

// awaited is a result that needs a proof: a claim and its readers, or a batch without an entry.
type awaited struct {
	proof   *vouch.Proof
	claim   Claim
	waiters []*Confirmation
	batch   *batch
}

func (u *unproven) empty() bool { return len(u.answers) == 0 && len(u.results) == 0 }

// Answered handles a sequencer's answer. It may be for an earlier pipeline of the same term.
func (pl *Pipeline) Answered(j *Exchanged) {
	pl.unproven.answers = append(pl.unproven.answers, j)
	pl.unproven.takeAnswers()
}

// takeAnswers takes the answers at the head of the queue, up to the first that has to wait for its proof.
func (u *unproven) takeAnswers() {
	for len(u.answers) > 0 {
		j := u.answers[0]
		proof := j.answer.Proof
		if proof.State() == vouch.Pending && u.pl.registered && u.tooLow(j) {
			u.pl.registered = false // the next response waits for its proof, which tells the two causes apart
			proof.Fail()
		}
		switch state := proof.State(); {
		case state == vouch.Proven, u.pl.registered && u.usable(j):
		case state == vouch.Pending:
			u.wakeAfter(proof)
			return
		default:
			j.answer = Answer{Err: exchange.ErrSessionLost}
		}
		u.answers = slices.Delete(u.answers, 0, 1)
		u.pl.take(j)
	}
}

// tooLow reports whether an answer's revisions are not above one that was known when its batch requested them. A
// deposed sequencer gives out such revisions, and its proof cannot succeed. For another cause, see ahead.go.
func (u *unproven) tooLow(j *Exchanged) bool {
	first := j.answer.First
	return first > 0 && first <= u.pl.HighWater.bound(j.batch)
}

// usable reports whether an answer may be taken before its proof.
func (u *unproven) usable(j *Exchanged) bool {
	if j.batch == nil {
		return j.waiters != nil
	}
	return j.answer.Proof.State() == vouch.Pending &&
		(j.batch.readOnly() || j.batch.entry && u.pl.mayProposeEarly(&j.answer))
}

// readOnly reports whether a batch's requests can still be rejected after it has passed the pipeline.
func (b *batch) readOnly() bool {
	return !b.entry && !slices.ContainsFunc(b.items, func(it item) bool {
		return it.txn != nil && it.p.Kind.Class != request.Lease
	})
}

// proofMode returns whether the sequencer request for these readers needs a proof. It does not if the leader is
// registered and all of them accept unproven claims.
func (pl *Pipeline) proofMode(waiters []*Confirmation) exchange.ProofMode {
	if pl.registered && !slices.ContainsFunc(waiters, func(c *Confirmation) bool { return !c.Unproven }) {
		return exchange.NoProof
	}
	return exchange.ParallelProof
}

// handOut gives a claim to its readers, or keeps it for those that need its proof.
func (u *unproven) handOut(c Claim, waiters []*Confirmation, proof *vouch.Proof) {
	if c.Index <= u.pl.owner.Applied() {
		c.CommittedTerm = u.pl.term // a leader makes claims only after an entry of its own
	}
	now := c
	if proof.State() != vouch.Proven {
		now.Unproven = proof.Authority()
	}
	var later []*Confirmation
	for _, w := range waiters {
		carried := w.TakesCommit && c.CommittedTerm != 0
		if w.Remote && !carried {
			u.pl.owner.TellCommit(c.Index)
		}
		if now.Unproven == nil || w.Unproven {
			w.Done(now, nil)
		} else {
			later = append(later, w)
		}
	}
	if later != nil {
		u.await(awaited{proof: proof, claim: c, waiters: later})
	}
}

// answer answers the requests of a committed batch. No entry is committed without its proof, but a batch
// that has no entry may still lack it.
func (u *unproven) answer(b *batch) {
	if proof := b.answer.Proof; !b.entry && proof.State() != vouch.Proven {
		u.await(awaited{proof: proof, batch: b})
		return
	}
	u.pl.answer(b)
}

func (u *unproven) await(a awaited) {
	u.results = append(u.results, a)
	u.wakeAfter(a.proof)
}

// wakeAfter makes the worker call proofEnded after a proof has ended.
func (u *unproven) wakeAfter(proof *vouch.Proof) {
	if u.watched != proof {
		u.watched = proof
		proof.Then(func(bool) { u.pl.worker.Post(u.proofEnded) })
	}
}

// proofEnded releases or rejects everything whose proof has ended.
func (u *unproven) proofEnded() {
	results := u.results
	u.results, u.watched = nil, nil
	for _, a := range results {
		switch state := a.proof.State(); {
		case state == vouch.Pending:
			u.results = append(u.results, a)
		case state == vouch.Proven && a.batch != nil:
			u.pl.answer(a.batch)
		case state == vouch.Proven:
			u.handOut(a.claim, a.waiters, nil)
		case a.batch != nil:
			u.pl.reject(a.batch, &ids.NotAppendedError{Range: u.pl.id, Reason: "failed to prove the sequencer's response"})
		default:
			u.pl.confirms = append(u.pl.confirms, a.waiters...)
			u.pl.retryLater()
		}
	}
	u.takeAnswers()
}

// abandon fails what waits for proofs, when the pipeline stops. Open batches fail with the others.
func (u *unproven) abandon(why error) {
	answers, results := u.answers, u.results
	*u = unproven{pl: u.pl}
	for _, j := range answers {
		j.Fail(why)
	}
	for _, a := range results {
		for _, w := range a.waiters {
			w.Done(Claim{}, why)
		}
		if a.batch != nil {
			u.pl.reject(a.batch, why)
		}
	}
}
