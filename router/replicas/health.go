package replicas

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// A late or failed call does not show that a follower is at fault: the read may be large or locked, or the leader or the
// whole cluster slow. So it only starts a check, which sends the same empty read to the leader and to the follower.
//
//	in use ── late or failed call ──► check ── the follower does much worse ──► suspended ──┐
//	   ▲                                │                                          ▲        │ backoff
//	   └────────────────────────────────┴───────────── passed ◄────── check ───────┴────────┘
//
// Clients never pay for trying a suspended follower again. A suspension covers all its ranges with the same leader, which
// share batches, so that a failed node is not found out range by range.
//
// Without suspensions, a bad follower delays every read of its zone: see TestBadFollowerIsSuspended in router.

const (
	// slowerFactor is how many times longer than its leader a follower may take, beyond pace.PatienceMin.
	slowerFactor = 4
	// A check that has passed is not repeated for restFactor times its duration, within these bounds. In an overloaded
	// cluster every call is late.
	restFactor       = 16
	restMin, restMax = 250 * time.Millisecond, 4 * time.Second
	// The wait before a suspended follower is checked doubles between these bounds. It starts over only after the follower
	// has been in use for backoffMax, so one that fails intermittently stays suspended most of the time.
	backoffMin, backoffMax = 2 * time.Second, time.Minute
)

// Result is the result of Config.Probe.
type Result uint8

// The results of a probe.
const (
	NoResponse Result = iota
	Rejected
	Served
)

// health is the state of a follower that has been suspected. Chooser.mu guards it.
type health struct {
	checking  bool // a goroutine is in Chooser.check
	suspended bool
	restUntil time.Time
	backoff   time.Duration
	resumed   time.Time // the end of the last suspension
}

// Suspended reports whether a follower is out of use.
func (c *Chooser) Suspended(at Choice) bool {
	c.mu.RLock()
	defer c.mu.RUnlock()
	h := c.health[at]
	return h != nil && h.suspended
}

// Suspect starts a check of a follower's replica, unless the follower has just had one.
func (c *Chooser) Suspect(d *ids.Descriptor, at Choice) { c.report(d, at, false) }

// NoteRetry records how long the leader took for a read that was abandoned at a follower. That finds the faults that an
// empty read misses, such as a hanging disk.
func (c *Chooser) NoteRetry(d *ids.Descriptor, at Choice, took time.Duration) {
	if slowerFactor*took < c.cfg.CallLimit {
		c.suspend(d, at)
	}
}

func (c *Chooser) suspend(d *ids.Descriptor, at Choice) { c.report(d, at, true) }

func (c *Chooser) report(d *ids.Descriptor, at Choice, failed bool) {
	if !at.Follower() || at.Leader == 0 || at.Leader == c.cfg.Self || at.Node == c.cfg.Self {
		return
	}
	c.mu.Lock()
	h := c.health[at]
	if h == nil {
		maps.DeleteFunc(c.health, func(_ Choice, h *health) bool { return !h.checking && time.Since(h.restUntil) > backoffMax })
		h = &health{}
		c.health[at] = h
	}
	if !h.checking && (failed || !time.Now().Before(h.restUntil)) {
		h.checking = c.cfg.Tasks.Run(func(ctx context.Context) { c.check(ctx, d, at, h) })
	}
	suspend := failed && h.checking && !h.suspended
	if suspend {
		if h.suspended = true; time.Since(h.resumed) > backoffMax {
			h.backoff = 0
		}
	}
	c.mu.Unlock()
	if suspend {
		c.cfg.OnSuspend(d, at)
	}
}

// check compares a follower with its leader until it passes.
func (c *Chooser) check(ctx context.Context, d *ids.Descriptor, at Choice, h *health) {
	for done := false; !done; {
		wait := c.nextBackoff(h)
		if wait > 0 && !clock.Sleep(ctx, wait) {
			return
		}
		worse, took := c.doesWorse(ctx, d, at)
		switch {
		case ctx.Err() != nil:
			return
		case worse:
			c.suspend(d, at)
		default:
			done = c.passed(h, wait > 0, took)
		}
	}
}

// nextBackoff returns 0 for a follower that is in use.
func (c *Chooser) nextBackoff(h *health) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !h.suspended {
		return 0
	}
	h.backoff = min(max(2*h.backoff, backoffMin), backoffMax)
	return h.backoff
}

// passed ends a check. It returns false if NoteRetry has suspended the follower meanwhile, so that a backoff is still due.
func (c *Chooser) passed(h *health, backedOff bool, took time.Duration) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch now := time.Now(); {
	case backedOff:
		h.suspended, h.resumed, h.restUntil = false, now, now
	case h.suspended:
		return false
	default:
		h.restUntil = now.Add(min(max(restFactor*took, restMin), restMax))
	}
	h.checking = false
	return true
}

// doesWorse reports whether a follower fails a read that its leader serves, or takes much longer to respond. took is 0
// if the leader fails too: that says little about the follower, so its other ranges should be checked soon.
func (c *Chooser) doesWorse(ctx context.Context, d *ids.Descriptor, at Choice) (worse bool, took time.Duration) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var follower Result
	var wg sync.WaitGroup
	begun := time.Now()
	wg.Go(func() { follower = c.cfg.Probe(ctx, d, at) })
	leader := c.cfg.Probe(ctx, d, Leader(at.Leader))
	late := time.AfterFunc(pace.PatienceMin+slowerFactor*time.Since(begun), cancel)
	defer late.Stop()
	if wg.Wait(); leader == Served {
		took = time.Since(begun)
	}
	return follower < leader, took
}

// Call is a call to a follower that is in flight.
type Call struct {
	mu    sync.Mutex
	timer *time.Timer // guarded by mu; nil once the call has ended
}

// Supervise suspects a follower for as long as a call to it is late. If the follower is suspended or Config.CallLimit
// passes before Call.End, it calls abandon.
func (c *Chooser) Supervise(d *ids.Descriptor, at Choice, abandon func()) *Call {
	call, begun := &Call{}, time.Now()
	call.mu.Lock()
	defer call.mu.Unlock()
	call.timer = time.AfterFunc(pace.PatienceMin+slowerFactor*c.cfg.Meter.RoundTrip(), func() {
		if waited := time.Since(begun); waited < c.cfg.CallLimit && !c.Suspended(at) {
			c.Suspect(d, at)
			call.checkAgain(min(waited/4, c.cfg.CallLimit-waited))
		} else if call.End() {
			abandon()
		}
	})
	return call
}

func (c *Call) checkAgain(after time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.timer != nil {
		c.timer.Reset(after)
	}
}

// End ends the supervision. It returns false if the call has been abandoned.
func (c *Call) End() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.timer == nil {
		return false
	}
	c.timer.Stop()
	c.timer = nil
	return true
}
