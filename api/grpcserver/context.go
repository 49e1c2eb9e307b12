package grpcserver

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc"
)

// CallContext is the context of a call. It costs one allocation, together with its call: the contexts of the
// standard library would take four, and a lock that all calls of a connection share.
type CallContext struct {
	values    context.Context // the client's metadata, and the client
	transport grpc.ServerTransportStream
	deadline  time.Time // zero: none

	mu    sync.Mutex
	done  chan struct{}        // guarded by mu; nil until it is asked for
	err   error                // guarded by mu; nil until the call has ended
	waits bool                 // guarded by mu: the call has ended without an answer
	after map[*func()]struct{} // guarded by mu: called when the call ends
	timer *time.Timer          // guarded by mu; nil: no deadline
	ender Ender                // guarded by mu; nil: a handler waits for done
}

// Start begins the time that the client has given the call. A negative timeout means none.
func (c *CallContext) Start(
	values context.Context, transport grpc.ServerTransportStream, timeout time.Duration,
) {
	c.values, c.transport = values, transport
	if timeout < 0 {
		return
	}
	c.deadline = time.Now().Add(timeout)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.timer = time.AfterFunc(timeout, func() { c.End(context.DeadlineExceeded) })
}

var closed = func() chan struct{} {
	c := make(chan struct{})
	close(c)
	return c
}()

// Deadline implements context.Context.
func (c *CallContext) Deadline() (time.Time, bool) { return c.deadline, !c.deadline.IsZero() }

// Done implements context.Context.
func (c *CallContext) Done() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.done == nil {
		if c.err != nil {
			c.done = closed
		} else {
			c.done = make(chan struct{})
		}
	}
	return c.done
}

// Err implements context.Context.
func (c *CallContext) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.err
}

// Value implements context.Context.
func (c *CallContext) Value(key any) any {
	if key == transportKey {
		return c.transport
	}
	return c.values.Value(key)
}

// AfterFunc is what contexts that are made from this one use. Otherwise each of them would need a goroutine.
func (c *CallContext) AfterFunc(f func()) (stop func() bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		go f()
		return func() bool { return false }
	}
	if c.after == nil {
		c.after = map[*func()]struct{}{}
	}
	key := &f
	c.after[key] = struct{}{}
	return func() bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		_, waits := c.after[key]
		delete(c.after, key)
		return waits
	}
}

// Notify implements Waiting.
func (c *CallContext) Notify(e Ender) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err == nil {
		c.ender = e
	} else if c.waits {
		go e.Ended()
	}
}

// AddValues implements Waiting.
func (c *CallContext) AddValues(add func(context.Context) context.Context) { c.values = add(c.values) }

// End ends the context of a call that has no answer yet.
func (c *CallContext) End(err error) { c.close(err, true) }

// Answered ends the context of a call that has its answer.
func (c *CallContext) Answered() { c.close(context.Canceled, false) }

// close ends the context. Only the first error counts.
func (c *CallContext) close(err error, waits bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		return
	}
	c.err, c.waits = err, waits
	if c.timer != nil {
		c.timer.Stop()
	}
	if c.done != nil {
		close(c.done)
	}
	for f := range c.after {
		go (*f)()
	}
	c.after = nil
	if c.ender != nil && waits {
		go c.ender.Ended()
	}
	c.ender = nil
}

// transportKey is the key by which gRPC finds the call of a context. gRPC does not export it, but asks for
// it.
var transportKey = func() any {
	p := &probe{Context: context.Background()}
	grpc.ServerTransportStreamFromContext(p)
	return p.key
}()

type probe struct {
	context.Context
	key any
}

func (p *probe) Value(key any) any {
	p.key = key
	return nil
}
