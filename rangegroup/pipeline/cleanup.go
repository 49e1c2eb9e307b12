package pipeline

import (
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
)

// A log entry costs each replica as much as several puts, so the cleanup steps of transactions (Resolve and Forget) share
// the entries of other requests where they can. There are three ways:
//
//   - Any cleanup step waits in the queue for Deps.CleanupDelay.
//   - In a busy range, a commit's Resolve and a batch's Forget are delayed until the next entry. They wait outside the
//     queue, so that requests without an entry can pass them.
//   - Other Forgets are acknowledged at once, and deferred until the next entry.
//
// The first two end as soon as the step may hold up somebody else.
const (
	// delayMax limits the delay of a step in a busy range. Until its last Resolve, an acknowledged transaction depends on its
	// anchor's quorum. The limit is also well below the 2 s after which a lock is reported as expired.
	delayMax = 250 * time.Millisecond
	// deferMax is how long an acknowledged Forget waits for an entry.
	deferMax = 500 * time.Millisecond
)

// cleanup has the steps that wait to share a log entry.
type cleanup struct {
	timerAt time.Time   // when the pending timer schedules the worker
	forgets []*Proposal // acknowledged already, oldest first

	delayed    []*Proposal // not acknowledged, oldest first
	delayUntil time.Time   // set when delayed gets its first step

	// entryAt is when the range last appended an entry that clients waited for. Entries of cleanup steps do not count, or the
	// delay would make an idle range look busy. resolveAt is when it last received a Resolve of logged locks.
	entryAt, resolveAt time.Time
	// pause is how long the range had neither before entryAt. The time between two entries would mislead: a large batch holds its
	// locks for long, but the next one follows its Resolve at once.
	pause time.Duration
}

func (c *cleanup) noteEntry(now time.Time) {
	c.pause = min(now.Sub(c.entryAt), now.Sub(c.resolveAt))
	c.entryAt = now
}

// expectsEntry reports whether the last pause was shorter than some time, so that the next one probably is too.
func (c *cleanup) expectsEntry(within time.Duration) bool {
	return !c.entryAt.IsZero() && c.pause < within
}

// delayLimit returns how long a cleanup step may wait for the next entry.
func (pl *Pipeline) delayLimit() time.Duration {
	switch {
	case pl.deps.Pace.Interval() > 0:
		return 0 // on a slow network, a request that met the lock would lose round trips
	case pl.owner.Subscribed():
		// Watchers wait for a Resolve's events. They accept a delay only on a saturated node, as for any write.
		return min(pauseLingers*pl.deps.Pace.Linger(), delayMax)
	}
	return delayMax
}

// delay keeps a cleanup step for the range's next entry. It returns false if the step has to be queued instead.
func (pl *Pipeline) delay(p *Proposal) bool {
	if !pl.txns.MayDelay(p.Op) {
		return false
	}
	c := &pl.cleanup
	now := pl.deps.Now()
	limit := pl.delayLimit()
	if !c.expectsEntry(limit) {
		return false
	}
	if len(c.delayed) == 0 {
		c.delayUntil = now.Add(limit)
	}
	c.delayed = append(c.delayed, p)
	return true
}

// reviewDelayed queues the delayed steps if an entry is due anyway, or if they must not wait any longer. It reports
// whether it did.
func (pl *Pipeline) reviewDelayed() bool {
	if len(pl.cleanup.delayed) == 0 {
		return false
	}
	entryDue := slices.ContainsFunc(pl.queue.items, func(p *Proposal) bool { return !pl.txns.MayPassDelayed(p.Op) })
	if !entryDue && !pl.cleanupAwaited() && pl.waitUntil(pl.cleanup.delayUntil) {
		return false
	}
	pl.queueDelayed()
	return true
}

// queueDelayed puts the delayed steps at the head of the queue, so that the other requests find their locks released.
func (pl *Pipeline) queueDelayed() {
	pl.queue.items = slices.Insert(pl.queue.items, 0, pl.cleanup.delayed...)
	pl.cleanup.delayed = nil
}

// cleanupAwaited reports whether a cleanup step may be blocking a reader, a request that needs its locks, or a change of
// the range.
func (pl *Pipeline) cleanupAwaited() bool {
	return pl.txns.HasSettlers() || pl.txns.HasWaiters() || pl.owner.Gate() != GateOpen
}

// waitUntil reports whether a time is still ahead. If so, the worker gets a turn by then.
func (pl *Pipeline) waitUntil(due time.Time) bool {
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

// delaysCleanup reports whether the queue holds only cleanup steps, and they should wait for another request.
func (pl *Pipeline) delaysCleanup() bool {
	if pl.cleanupAwaited() {
		return false
	}
	var oldest time.Time
	for i, p := range pl.queue.items {
		if !p.Kind.Cleanup {
			return false
		}
		if i == 0 || p.Arrived.Before(oldest) {
			oldest = p.Arrived
		}
	}
	return pl.waitUntil(oldest.Add(pl.deps.CleanupDelay))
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
	if f := pl.cleanup.forgets; len(f) > 0 && pl.deps.Now().Sub(f[0].Arrived) >= deferMax {
		pl.queue.items, pl.cleanup.forgets = append(pl.queue.items, f...), nil
	}
}
