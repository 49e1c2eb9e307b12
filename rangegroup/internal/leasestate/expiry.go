package leasestate

import (
	"container/heap"
	"sync"
	"time"
)

// The expiry of leases. When the leader's registration with the sequencer is confirmed, it starts a timer for
// each lease, with the full time to live (but see timers.go and checkpoints.go). Until then, an older
// leader may have told clients that their lease is alive. A range with leases asks for the registration by
// itself, and stays awake until it has it. So there is always a leader whose timers run.
const (
	// leaseTick is how often the lease clock is read while timers run. If more than leaseJump passes between
	// two reads, this process has not run. It could not take keep-alives then, so the time counts for no
	// lease.
	leaseTick = 250 * time.Millisecond
	leaseJump = time.Second
	// leaseTellRepeat is when the lease service is told again of a lease that is due. At most leaseTellMax
	// are told at a time, those that have waited longest first.
	leaseTellRepeat = 500 * time.Millisecond
	leaseTellMax    = 2048
	leaseTellPause  = 10 * time.Millisecond // before the next ones are told
	// leaseLookMax limits the leases that one turn looks at, such as those that need a checkpoint at the same time.
	leaseLookMax = 16384
)

// RunClock is the host's clock without the time in which the process has not run.
type RunClock struct {
	mu      sync.Mutex
	last    time.Duration // guarded by mu: on clock
	skipped time.Duration // guarded by mu
}

// now returns the time on the lease clock. It must be called every leaseTick or so while timers run.
func (c *RunClock) now(host Clock) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := host.Monotonic()
	if gap := now - c.last; gap > leaseJump {
		c.skipped += gap
	}
	c.last = now
	return now - c.skipped
}

// expiry holds the timers of a table of records.
type expiry struct {
	running bool          // the leader's registration is confirmed
	queue   dueQueue      // all records, if running
	wakeAt  time.Duration // when a timer will ask for a turn, for Tick; 0: none will

	elapsed time.Duration // the time of deadlines, as of the last call of now
	read    time.Duration // the lease clock at that call
	paused  bool          // the gate was not open at that call

	checkpoints checkpoints
}

// now returns the time in which deadlines are measured. It stands still during a split, a merge or a leader
// transfer, because keep-alives wait then, and a range can stay frozen for longer than a TTL.
func (t *Records) now() time.Duration {
	read := t.clock.now(t.deps.Clock)
	if !t.paused {
		t.elapsed += read - t.read
	}
	t.read, t.paused = read, t.deps.Worker.Paused()
	return t.elapsed
}

// expired reports whether a lease has expired.
func (e *expiry) expired(rec *leaseRecord, now time.Duration) bool {
	return e.running && now >= rec.deadline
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

// watch starts the timer of a record.
func (t *Records) watch(rec *leaseRecord) {
	if !t.running {
		return
	}
	rec.due = t.nextLook(rec)
	heap.Push(&t.queue, rec)
}

func (e *expiry) unwatch(rec *leaseRecord) {
	if rec.index >= 0 {
		heap.Remove(&e.queue, rec.index)
	}
}

// lookAt sets when to look at a record.
func (e *expiry) lookAt(rec *leaseRecord, due time.Duration) {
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
	now := t.now()
	t.running = true
	for _, rec := range t.records.Values() {
		rec.deadline = max(rec.deadline, now+rec.duration()-rec.spent)
		t.watch(rec)
		// Its revocation may have begun in an earlier leader's term, and has to be ended.
		if rec.revoking {
			t.lookAt(rec, now)
		}
	}
}

// Tick reports expired leases, queues checkpoints, and schedules the worker for the next call. The first call starts
// the timers, so the leader must be registered with the sequencer by then.
func (t *Records) Tick() {
	t.startTimers()
	now := t.now()
	for told, looked := 0, 0; len(t.queue) > 0 && t.queue[0].due <= now && told < leaseTellMax && looked < leaseLookMax; looked++ {
		rec := t.queue[0]
		if !rec.revoking && rec.deadline > now {
			rec.due = t.noteCheckpoint(rec, now)
		} else {
			told++
			rec.due = now + leaseTellRepeat
			t.deps.Service.Expired(t.id, rec.id, rec.incarnation)
		}
		heap.Fix(&t.queue, 0)
	}
	t.proposeCheckpoints(now)
	wait := leaseTick
	if len(t.checkpoints.waiting) > 0 {
		wait = checkpointPause
	}
	if len(t.queue) > 0 {
		wait = min(wait, max(t.queue[0].due-now, leaseTellPause))
	}
	if t.wakeAt == 0 || now+wait < t.wakeAt {
		t.wakeAt = now + wait
		t.deps.Clock.After(wait, func() {
			t.clock.now(t.deps.Clock)
			// The lease clock may not have come as far as the time that this timer was for.
			t.deps.Worker.Post(func() { t.wakeAt = 0 })
		})
	}
}

// The queue of records by when to look at them is a heap.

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
