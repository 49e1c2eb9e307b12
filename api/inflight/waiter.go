package inflight

import (
	"context"
	"math/bits"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/flow/fairqueue"
	"github.com/pontoon-kv/pontoon/internal/threshold"
)

// waiterBytes is the memory of a queued request besides its keys and values.
const waiterBytes = 16 << 10

// queuedKiBMax bounds the queues of a node that has no memory limit, or a large one.
var queuedKiBMax = threshold.New("inflight.queuedKiBMax", 2<<20, 128)

// Waiter is a request that waits for admission. It needs no goroutine, which would cost a third as much as a get.
type Waiter struct {
	gate  *Gate
	ctx   context.Context
	bytes int64
	woken chan struct{} // for Admit, instead of run and done
	run   func(func())
	done  func(Ticket, error)

	// These are guarded by gate.mu until the waiter is woken.
	ticket Ticket
	err    error
	client string
	entry  fairqueue.Entry[string, *Waiter]
	queued bool      // stays set while it only waits to be rejected
	since  time.Time // when it was queued; zero if it never was
	expiry fairqueue.Entry[time.Duration, *Waiter]
}

// Admit waits until a request of size bytes may start. Its error is ErrFull, ErrLate or that of ctx.
func (g *Gate) Admit(ctx context.Context, cost int64, size int, laneOf func() Lane) (Ticket, error) {
	var key Lane
	if t, ok := g.TryAdmit(ctx, cost, func() Lane { key = laneOf(); return key }); ok {
		return t, nil
	}
	w := g.NewWaiter(ctx, size, nil, nil)
	w.woken = make(chan struct{})
	w.Enqueue(cost, key)
	select {
	case <-w.woken:
	case <-ctx.Done():
		w.Ended()
	}
	return w.result()
}

// NewWaiter is Admit with a callback. After Enqueue, done is called exactly once, on a goroutine that this waiter or
// another has started with run. Neither function may block. The caller must call Ended when ctx ends.
func (g *Gate) NewWaiter(ctx context.Context, size int, run func(func()), done func(Ticket, error)) *Waiter {
	return &Waiter{gate: g, ctx: ctx, bytes: int64(waiterBytes + size), run: run, done: done}
}

// Enqueue admits, queues or rejects the request.
func (w *Waiter) Enqueue(cost int64, key Lane) {
	g, t := w.gate, &w.ticket
	client := g.cfg.Client(w.ctx)
	counted, _ := g.count(w.ctx, cost)
	g.mu.Lock()
	defer g.mu.Unlock()
	*t = counted
	switch {
	case g.joinLocked(w.ctx, t, key):
		w.wakeLocked(nil)
	case w.ctx.Err() != nil: // Ended may have been called already
		w.wakeLocked(ErrLate)
	case g.fullLocked(t.lane.queuedBytes[client], t.user):
		w.wakeLocked(ErrFull)
	default:
		w.since = time.Now()
		t.lane.push(w, client)
		g.queued.Inc()
		g.cfg.Memory.Count(budget.Writes, w.bytes)
		w.expireAtLocked(w.rejectAt(), w.since)
	}
}

func (w *Waiter) expireAtLocked(at time.Duration, now time.Time) {
	g := w.gate
	if g.mu.expiring.Push(at, &w.expiry, w); !g.mu.timers[at] {
		g.mu.timers[at] = true
		time.AfterFunc(at-now.Sub(g.created), func() { g.expire(at) })
	}
}

// expire rejects the requests whose rejectAt has come.
func (g *Gate) expire(at time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.mu.timers, at)
	now := time.Now()
	for f := g.mu.expiring.Flow(at); f != nil; f = g.mu.expiring.Flow(at) {
		w := f.Front()
		if later := w.rejectAt(); later > at {
			g.mu.expiring.Remove(&w.expiry)
			w.expireAtLocked(later, now)
		} else {
			w.rejectLocked(now)
		}
	}
}

// tooLate reports whether the request would probably miss its deadline if it started now. Under overload, every request
// starts at the last moment, so too small a reserve would make them all time out.
func (w *Waiter) tooLate(now time.Time) bool {
	deadline, ok := w.ctx.Deadline()
	reserve := 2 * max(w.ticket.target, w.ticket.lane.latency)
	return ok && deadline.Sub(now) < min(reserve, deadline.Sub(w.since)/4*3)
}

// rejectAt returns when the request is rejected if it gets no turn: when the error can just reach the client. An
// earlier error would cause an earlier retry, so the load would rise with the latency. The time is rounded, so that
// rejections share timers, wake-ups and writes.
//
// A large write waits for as long as its lane makes progress. A few dozen of them are many seconds of work, which is a
// burst and not an overload, and bulk loaders seldom retry.
func (w *Waiter) rejectAt() time.Duration {
	wait := w.gate.cfg.WaitMax
	if l := w.ticket.lane; l.bulk { // the window may hold only one, whose timeout must not fail the whole queue
		wait = max(wait, l.served.Sub(w.since)+2*wait)
	}
	if deadline, ok := w.ctx.Deadline(); ok {
		wait = min(wait, max(0, deadline.Sub(w.since)/10*9))
	}
	step := time.Duration(1) << bits.Len64(uint64(min(wait, w.gate.cfg.WaitMax)/64))
	return (w.since.Sub(w.gate.created) + wait).Truncate(step)
}

// fullLocked reports whether a queue of the given size must not grow. The last third of the memory is for queues below
// their fair share, so that a flood cannot lock others out. Half of that is for users below theirs, because one may have
// thousands of queues.
func (g *Gate) fullLocked(bytes int64, u *user) bool {
	most := min(g.cfg.Memory.Most(budget.Writes)/2, int64(queuedKiBMax.Get())<<10)
	common := most / 3 * 2
	if u != nil {
		if u.queuedBytes*int64(g.mu.queuedUsers+1) < common {
			return g.mu.queuedBytes >= most
		}
		most -= (most - common) / 2
	}
	return g.mu.queuedBytes >= most || g.mu.queuedBytes >= common && bytes > 0 && bytes >= common/int64(g.mu.queues)
}

func (w *Waiter) countLocked(bytes int64) {
	w.gate.mu.queuedBytes += bytes
	if u := w.ticket.user; u != nil {
		switch u.queuedBytes += bytes; u.queuedBytes {
		case bytes:
			w.gate.mu.queuedUsers++
		case 0:
			w.gate.mu.queuedUsers--
		}
	}
}

// Ended rejects the request if it is queued.
func (w *Waiter) Ended() {
	w.gate.mu.Lock()
	defer w.gate.mu.Unlock()
	if w.queued {
		w.rejectLocked(time.Now())
	}
}

func (w *Waiter) rejectLocked(now time.Time) {
	l := w.ticket.lane
	l.remove(w)
	w.wakeLocked(ErrLate)
	l.dispatch(now)
}

// relaxTarget allows a request more latency the longer it has waited, which evens out the queues of lanes and nodes that
// share a bottleneck. With one target for all, the window with the lowest latency would grow until it starves the others.
func (w *Waiter) relaxTarget(now time.Time) {
	cfg, t := &w.gate.cfg, &w.ticket
	relaxed := t.target + time.Duration(float64(cfg.Target)*min(1, now.Sub(w.since).Seconds()/cfg.WaitMax.Seconds()))
	if deadline, ok := w.ctx.Deadline(); ok {
		relaxed = min(relaxed, deadline.Sub(now)/2)
	}
	t.target = max(t.target, relaxed)
}

// wakeLocked ends the wait. Requests finish in batches, so their successors share a goroutine.
func (w *Waiter) wakeLocked(err error) {
	g := w.gate
	if w.err = err; err != nil {
		g.leaveLocked(&w.ticket)
	}
	if w.woken != nil {
		close(w.woken)
	} else if g.mu.woken = append(g.mu.woken, w); len(g.mu.woken) == 1 {
		w.run(g.resume)
	}
}

func (g *Gate) resume() {
	g.mu.Lock()
	woken := g.mu.woken
	g.mu.woken = nil
	g.mu.Unlock()
	for _, w := range woken {
		w.done(w.result())
	}
}

// result releases a waiter that has been woken.
func (w *Waiter) result() (Ticket, error) {
	if !w.since.IsZero() {
		w.gate.queued.Dec()
		w.gate.cfg.Memory.Count(budget.Writes, -w.bytes)
	}
	if err := w.ctx.Err(); err != nil {
		w.ticket.Cancel()
		return Ticket{}, err
	}
	return w.ticket, w.err
}
