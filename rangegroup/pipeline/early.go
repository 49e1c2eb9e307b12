package pipeline

import (
	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
	"github.com/pontoon-kv/pontoon/internal/revision/vouch"
)

// A batch's entry may be proposed before the sequencer's leadership is proven, if a follower of the range can give the
// last vouch that the proof lacks. Package multiraft keeps such an entry off every disk until it is proven, so its
// commit implies the proof. Nothing else in the pipeline changes: an appended entry could always be lost with its
// leader.

// mayProposeEarly reports whether a batch's entry should be proposed before its pending proof. A failed proof then
// costs an election, so this is not done on a fast network, where there is little to gain.
func (pl *Pipeline) mayProposeEarly(a *Answer) bool {
	if pl.deps.Pace.Interval() == 0 {
		return false
	}
	if pl.owner.CanVouch(a.Proof) {
		return true
	}
	if pl.unproven.almost != a.Proof { // with five voters, a nearby one may vouch soon
		pl.unproven.almost = a.Proof
		a.Proof.OnAlmost(func() { pl.worker.Post(pl.unproven.takeAnswers) })
	}
	return false
}

// propose appends an entry whose revisions are valid only if a proof succeeds. The proof may have succeeded or failed
// since the sequencer's response was handled.
func (pl *Pipeline) propose(data []byte, proof *vouch.Proof) (index uint64, err error) {
	switch proof.State() {
	case vouch.Proven:
		return pl.owner.Propose(data)
	case vouch.Pending:
		return pl.owner.ProposeEarly(data, proof)
	}
	return 0, exchange.ErrSessionLost
}
