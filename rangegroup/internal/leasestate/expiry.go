package leasestate

import (
	"container/heap"
	"time"
)

// A leader starts the timers of its leases when its registration with the sequencer is confirmed. Until then, an older
// leader may still be renewing them. Each timer starts with the full TTL, but see timers.go and checkpoints.go. A
// range with leases registers without waiting for a request, and does not sleep before that, so there is always a
// leader whose timers run.
const (
	// reportInterval is the interval at which an expired lease is reported again. One Tick reports at most
	// reportsMax leases, the most overdue first.
	reportInterval = 500 * time.Millisecond
	reportsMax     = 2048
	reportPause    = 10 * time.Millisecond // before the next ones are reported
	// checksMax limits the leases that one Tick checks, for example when many need a checkpoint at once.
	checksMax = 16384
)

// expiry holds the timers of a table of records.
type expiry struct {
	running bool          // the leader's registration is confirmed
	queue   dueQueue      // all records, if running
	wakeAt  time.Duration // when the pending timer schedules the worker, or 0

	clock       leaseClock
	checkpoints checkpoints
}

// expired reports whether a lease has expired.
func (e *expiry) expired(rec *leaseRecord) bool {
	return e.running && e.clock.confirmed >= rec.deadline
}

// remaining returns the time until a lease expires, not below 0. It is never more than a new leader would give it,
// even if a renewal has extended the deadline and then failed to remove the checkpoint.
func (e *expiry) remaining(rec *leaseRecord, now time.Duration) time.Duration {
	left := rec.duration() - rec.spent
	if e.running {
		left = max(0, rec.deadline-now)
	}
	return min(left, rec.limit())
}

// startTimer starts the timer of a record.
func (t *Records) startTimer(rec *leaseRecord) {
	if !t.running {
		return
	}
	rec.due = t.nextCheck(rec)
	heap.Push(&t.queue, rec)
}

func (e *expiry) stopTimer(rec *leaseRecord) {
	if rec.index >= 0 {
		heap.Remove(&e.queue, rec.index)
	}
}

// checkAt sets when Tick next checks a record.
func (e *expiry) checkAt(rec *leaseRecord, due time.Duration) {
	if rec.index >= 0 {
		rec.due = due
		heap.Fix(&e.queue, rec.index)
	}
}

// startTimers starts the timers of all records when the leader's registration is confirmed.
func (t *Records) startTimers() {
	if t.running {
		return
	}
	t.Confirm()
	now := t.clock.value()
	t.running = true
	for _, rec := range t.records.Values() {
		rec.deadline = max(rec.deadline, now+rec.duration()-rec.spent)
		t.startTimer(rec)
		// An earlier leader began its revocation, which has to be completed.
		if rec.revoking {
			t.checkAt(rec, now)
		}
	}
}

// Tick reports expired leases, queues checkpoints, and schedules the worker for the next call. The first call starts
// the timers, so the leader must be registered with the sequencer by then.
func (t *Records) Tick() {
	t.startTimers()
	now := t.now()
	for reported, checked := 0, 0; len(t.queue) > 0 && t.queue[0].due <= now && reported < reportsMax && checked < checksMax; checked++ {
		rec := t.queue[0]
		if t.awaitsConfirmation(rec) {
			break
		}
		if !rec.revoking && rec.deadline > now {
			rec.due = t.noteCheckpoint(rec, now)
		} else {
			reported++
			rec.due = now + reportInterval
			t.deps.Service.Expired(t.id, rec.id, rec.incarnation, rec.owner)
		}
		heap.Fix(&t.queue, 0)
	}
	t.proposeCheckpoints(now)
	wait := probeInterval
	if len(t.checkpoints.waiting) > 0 {
		wait = checkpointPause
	}
	if len(t.queue) > 0 {
		wait = min(wait, max(t.queue[0].due-now, reportPause))
	}
	if t.wakeAt == 0 || now+wait < t.wakeAt {
		t.wakeAt = now + wait
		t.deps.Clock.After(wait, func() {
			// The lease clock may not have reached the time that this timer was set for.
			t.deps.Worker.Post(func() { t.wakeAt = 0 })
		})
	}
}

// dueQueue is a heap of records, ordered by when Tick next checks them.
type dueQueue []*leaseRecord

var _ heap.Interface = (*dueQueue)(nil)

func (q dueQueue) Len() int           { return len(q) }
func (q dueQueue) Less(i, j int) bool { return q[i].due < q[j].due }

func (q dueQueue) Swap(i, j int) {
	q[i], q[j] = q[j], q[i]
	q[i].index, q[j].index = i, j
}

// Push implements heap.Interface.
func (q *dueQueue) Push(x any) {
	rec := x.(*leaseRecord)
	rec.index = len(*q)
	*q = append(*q, rec)
}

// Pop implements heap.Interface.
func (q *dueQueue) Pop() any {
	old := *q
	n := len(old) - 1
	rec := old[n]
	old[n] = nil
	*q = old[:n]
	rec.index = -1
	return rec
}
