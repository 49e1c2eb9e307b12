package leasestate

import "time"

// A lease's timer runs only while the lease can be renewed. A leader cannot enumerate the reasons why it might not be:
// a lost sequencer, a stalled log, a suspended process. Instead it needs regular confirmation that it can respond to
// renewals. Each such response is one, and a leader without requests makes a probe that takes the same path.
//
//   - The timers stop outageAfter after the last confirmation.
//   - A lease expires only once there is a confirmation from after its deadline.
//   - When an outage ends, leases get a grace period in which their clients can reconnect.
const (
	probeInterval = 250 * time.Millisecond
	outageAfter   = time.Second
	// graceMax and the TTL limit the total grace between two renewals, so that repeated outages cannot keep an abandoned
	// lease alive.
	graceMax = 10 * time.Second
)

// leaseClock is the time in which deadlines are measured.
type leaseClock struct {
	confirmed time.Duration // its value at the last confirmation
	silence   time.Duration // the real time since then, without pauses
	read      time.Duration // Clock.Monotonic at the last call of Records.now
	paused    bool          // the range was paused at that call
}

func (c *leaseClock) value() time.Duration { return c.confirmed + min(c.silence, outageAfter) }

// now advances the clock and returns its value. It also stands still during a split, a merge or a leader transfer,
// because keep-alives wait then.
func (t *Records) now() time.Duration {
	c, read := &t.clock, t.deps.Clock.Monotonic()
	if !c.paused {
		c.silence += read - c.read
	}
	c.read, c.paused = read, t.deps.Worker.Paused()
	return c.value()
}

// Confirm records that the leader has just responded to a renewal, or could have.
func (t *Records) Confirm() {
	now := t.now()
	t.grantGrace()
	t.clock.confirmed, t.clock.silence = now, 0
}

// NeedsProbe reports whether the timers are waiting for Confirm, as of the last Tick.
func (t *Records) NeedsProbe() bool {
	return t.clock.silence >= probeInterval || len(t.queue) > 0 && t.awaitsConfirmation(t.queue[0])
}

// awaitsConfirmation reports whether a lease's deadline has passed since the last confirmation.
func (e *expiry) awaitsConfirmation(rec *leaseRecord) bool {
	return !rec.revoking && !e.expired(rec) && rec.deadline <= e.clock.value()
}

// grantGrace compensates for the current outage, if there is one. Each lease gets back the time that it had before.
// It gets at least the length of the outage, because clients back off in proportion to that.
func (e *expiry) grantGrace() {
	c := &e.clock
	if c.silence <= outageAfter {
		return
	}
	for _, rec := range e.queue {
		if e.expired(rec) {
			continue
		}
		left := min(max(rec.deadline-c.confirmed, min(c.silence, graceMax)), rec.duration())
		if more := min(c.value()+left-rec.deadline, min(rec.duration(), graceMax)-rec.grace); more > 0 {
			rec.deadline, rec.grace = rec.deadline+more, rec.grace+more
		}
	}
}
