package pipeline

import (
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
)

// lingerMax limits the delay that a coordinator can request. It is well below the 2 s after which a lock is reported
// as expired, so that this does not happen while its Resolve waits.
const lingerMax = 500 * time.Millisecond

// cleanup has the state of the steps that wait to share a log entry.
type cleanup struct {
	timerAt time.Time   // when the timer for the steps in the queue schedules the worker
	forgets []*Proposal // acknowledged already, oldest first
}

// deferForget acknowledges a Forget at once, and keeps it for the range's next entry. If it is lost with this leader,
// recovery deletes the outcome. deferForget returns false if the Forget has to be queued instead.
func (pl *Pipeline) deferForget(p *Proposal, op *pontoonpb.ForgetRequest) bool {
	if pl.deps.CleanupDelay == 0 || !pl.txns.MayDeferForget(wire.AttemptFromProto(op.Attempt)) {
		return false
	}
	pl.queue.finish(p, &pontoonpb.ForgetReply{}, nil)
	pl.cleanup.forgets = append(pl.cleanup.forgets, pl.queue.newInternal(op))
	return true
}

// addForgets adds the deferred Forgets to a batch that needs an entry anyway.
func (pl *Pipeline) addForgets(b *batch) {
	if !b.entry {
		return
	}
	for _, p := range pl.cleanup.forgets {
		pl.admit(b, &item{p: p, txn: pl.txns.Evaluate(nil, nil, p.waitable())})
	}
	pl.cleanup.forgets = nil
}

// queueForgets gives the deferred Forgets an entry of their own if the range is idle. It needs no timer, because the
// participant schedules the worker while it has outcomes.
func (pl *Pipeline) queueForgets() {
	if f := pl.cleanup.forgets; len(f) > 0 && pl.deps.Now().Sub(f[0].Arrived) >= lingerMax {
		pl.queue.items, pl.cleanup.forgets = append(pl.queue.items, f...), nil
	}
}

// delaysCleanup reports whether the queue holds only cleanup steps (Resolve and Forget) that are waiting to share the
// entry of another request. If so, a timer ends that wait. They do not wait while they may block a reader, a request
// that needs their locks, or a change of the range.
func (pl *Pipeline) delaysCleanup() bool {
	if pl.txns.HasSettlers() || pl.txns.HasWaiters() || pl.owner.Gate() != GateOpen {
		return false
	}
	var due time.Time
	for i, p := range pl.queue.items {
		if !p.Kind.Cleanup {
			return false
		}
		if at := p.Arrived.Add(max(pl.deps.CleanupDelay, p.linger())); i == 0 || at.Before(due) {
			due = at
		}
	}
	now := pl.deps.Now()
	if !now.Before(due) {
		return false
	}
	if pl.cleanup.timerAt.Before(now) || due.Before(pl.cleanup.timerAt) {
		pl.cleanup.timerAt = due
		pl.owner.Turn(due.Sub(now) + time.Microsecond)
	}
	return true
}

// linger returns how long a cleanup step may wait according to its coordinator, which sets that under load.
func (p *Proposal) linger() time.Duration {
	op, ok := p.Op.(cleanupRequest)
	if !ok {
		return 0
	}
	return min(time.Duration(op.GetLingerMs())*time.Millisecond, lingerMax)
}

// cleanupRequest is a transaction step that may be delayed.
type cleanupRequest interface{ GetLingerMs() uint32 }

var (
	_ cleanupRequest = (*pontoonpb.ResolveRequest)(nil)
	_ cleanupRequest = (*pontoonpb.ForgetRequest)(nil)
)
