package router

import (
	"context"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"
)

// waiter waits for the answers of one request, one at a time, and has the request's timer. It returns to the
// pool only if no answer is outstanding. So an answer that comes after its request gave up cannot reach
// another request.
type waiter struct {
	answer chan answer // has a buffer for one answer
	timer  *time.Timer // fires when the request times out
	// The two callbacks for answers, made once for each waiter.
	message func(proto.Message, error)
	bytes   func([]byte, error)
}

type answer struct {
	message proto.Message
	bytes   []byte
	err     error
}

// waiters is a pool of waiters. Each client has its own, so that timers stay within one test's bubble of
// virtual time.
type waiters struct{ pool sync.Pool }

func (ws *waiters) get(timeout time.Duration) *waiter {
	w, _ := ws.pool.Get().(*waiter)
	if w != nil {
		w.timer.Reset(timeout)
		return w
	}
	w = &waiter{answer: make(chan answer, 1), timer: time.NewTimer(timeout)}
	w.message = func(m proto.Message, err error) { w.answer <- answer{message: m, err: err} }
	w.bytes = func(b []byte, err error) { w.answer <- answer{bytes: b, err: err} }
	return w
}

// put returns a waiter to the pool, unless outstanding is set: then an answer may still come.
func (ws *waiters) put(w *waiter, outstanding bool) {
	w.timer.Stop()
	if !outstanding {
		ws.pool.Put(w)
	}
}

// wait returns the answer, or an error if the request times out first. In that case the answer is still
// outstanding.
func (w *waiter) wait(ctx context.Context) (a answer, outstanding bool) {
	select {
	case a = <-w.answer:
		return a, false
	case <-ctx.Done():
		return answer{err: ctx.Err()}, true
	case <-w.timer.C:
		return answer{err: errExpired}, true
	}
}

// sleep pauses. It returns false if the request times out.
func (w *waiter) sleep(ctx context.Context, d time.Duration) bool {
	if d <= 0 {
		return ctx.Err() == nil
	}
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return true
	case <-ctx.Done():
		return false
	case <-w.timer.C:
		return false
	}
}

// deadlineContext adds a deadline to a context. It costs nothing until a goroutine waits on it. Only one
// goroutine may use it.
type deadlineContext struct {
	context.Context
	at     time.Time
	inner  context.Context // nil until needed
	cancel context.CancelFunc
}

func (c *deadlineContext) real() context.Context {
	if c.inner == nil {
		parent := c.Context
		if p, ok := parent.(*deadlineContext); ok {
			// Package context would start a goroutine for each child of an unknown parent type.
			parent = p.real()
		}
		c.inner, c.cancel = context.WithDeadline(parent, c.at)
	}
	return c.inner
}

// release ends the context.
func (c *deadlineContext) release() {
	if c.cancel != nil {
		c.cancel()
	}
}

// Deadline implements context.Context.
func (c *deadlineContext) Deadline() (time.Time, bool) {
	if t, ok := c.Context.Deadline(); ok && t.Before(c.at) {
		return t, true
	}
	return c.at, true
}

// Done implements context.Context.
func (c *deadlineContext) Done() <-chan struct{} { return c.real().Done() }

// Err implements context.Context.
func (c *deadlineContext) Err() error {
	if c.inner != nil {
		return c.inner.Err()
	}
	if err := c.Context.Err(); err != nil {
		return err
	}
	if !time.Now().Before(c.at) {
		return context.DeadlineExceeded
	}
	return nil
}
