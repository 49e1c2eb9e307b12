package pipeline

import (
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// lingerMax limits the delay that a coordinator can request. It is well below the 2 s after which a lock is reported
// as expired, so that this does not happen while its Resolve waits.
const lingerMax = 500 * time.Millisecond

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
	if pl.cleanupAt.Before(now) || due.Before(pl.cleanupAt) {
		pl.cleanupAt = due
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
