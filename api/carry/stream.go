package carry

import (
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/callspb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

const (
	// unsentMax bounds the bytes of answers that wait while more requests are read.
	unsentMax = 1 << 20
	noTimeout = -1
)

// stream is a stream of a client. The goroutine of Carry reads it.
type stream struct {
	srv *Server
	ss  grpc.BidiStreamingServer[callspb.Requests, callspb.Answers]
	// values is the stream's context without its cancellation, because all calls would contend for that context's lock.
	// Instead, leave cancels each call.
	values     context.Context
	workers    *tasks.Pool    // for handlers, and for writing
	unanswered sync.WaitGroup // calls whose answers are not queued yet

	mu      sync.Mutex
	changed sync.Cond        // signalled when there may be space for another call
	calls   map[uint64]*call // guarded by mu: the calls in progress, by the ID that the client chose
	serving int              // guarded by mu: the number of calls in progress
	bytes   int              // guarded by mu: the size of their requests
	ended   bool             // guarded by mu: the client has gone
	output                   // guarded by mu
}

// Carry implements callspb.CallsServer.
func (s *Server) Carry(ss grpc.BidiStreamingServer[callspb.Requests, callspb.Answers]) error {
	if err := ss.Send(&callspb.Answers{Node: s.cfg.Node}); err != nil {
		return err
	}
	c := &stream{
		srv: s, ss: ss, values: context.WithoutCancel(ss.Context()), workers: tasks.NewPool(), calls: map[uint64]*call{},
	}
	c.changed.L = &c.mu
	gone := c.after(ss.Context(), c.leave)
	closing := c.after(s.cfg.Shutdown, c.close)
	err := c.read()
	if err != nil {
		c.leave()
	}
	c.unanswered.Wait()
	gone()
	closing()
	c.workers.Close() // waits until the answers are sent
	return err
}

// after calls f when a context ends. stop waits for f if that has begun.
func (c *stream) after(ctx context.Context, f func()) (stop func()) {
	ended := make(chan struct{})
	cancel := context.AfterFunc(ctx, func() {
		defer close(ended)
		f()
	})
	return func() {
		if !cancel() {
			<-ended
		}
	}
}

// leave cancels the calls of a client that has gone.
func (c *stream) leave() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ended = true
	for _, call := range c.calls {
		call.End(context.Canceled)
	}
	c.changed.Broadcast()
}

// read reads requests until the client sends no more.
func (c *stream) read() error {
	for {
		m, err := c.ss.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		c.cancel(m.Canceled)
		for _, r := range m.Requests {
			if call := c.begin(r); call != nil && !call.tryFastPath() {
				c.workers.Run(call.serve)
			}
		}
	}
}

func (c *stream) cancel(ids []uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, id := range ids {
		if call := c.calls[id]; call != nil {
			call.End(context.Canceled)
		}
	}
}

// await waits until another call may be served.
func (c *stream) await() {
	c.mu.Lock()
	defer c.mu.Unlock()
	cfg := &c.srv.cfg
	for !c.ended && (c.serving >= cfg.MaxCalls || c.unsent > unsentMax || cfg.MaxBytes > 0 && c.bytes > cfg.MaxBytes) {
		c.changed.Wait()
	}
}

// begin begins a call. It returns nil if that is answered already.
func (c *stream) begin(r *callspb.Request) *call {
	c.await()
	m := c.srv.methods[r.Method]
	if m == nil {
		err := status.Errorf(codes.Unimplemented, "pontoon: method %q cannot be carried: call it directly", r.Method)
		c.mu.Lock()
		defer c.mu.Unlock()
		c.sendLocked(&answer{id: r.Id, status: statusOf(err)})
		return nil
	}
	timeout := time.Duration(r.TimeoutUs) * time.Microsecond
	if timeout == 0 {
		timeout = noTimeout
	}
	one := &call{stream: c, method: m, req: r}
	one.Start(c.valuesWith(r.Metadata), m.transport, timeout)
	c.unanswered.Add(1)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ended {
		one.End(context.Canceled)
	}
	c.calls[r.Id] = one
	c.serving, c.bytes = c.serving+1, c.bytes+len(r.Message)
	return one
}

// valuesWith returns the values of a call that has the given metadata of its own.
func (c *stream) valuesWith(fields []*callspb.Field) context.Context {
	if len(fields) == 0 {
		return c.values
	}
	// The stream's metadata comes first, as per-RPC credentials do in an ordinary call.
	md, _ := metadata.FromIncomingContext(c.values)
	for _, f := range fields {
		md.Append(f.Key, string(f.Value))
	}
	return metadata.NewIncomingContext(c.values, md)
}

// finish queues the answer to a call, and makes room for another.
func (c *stream) finish(one *call, a *answer) {
	defer c.unanswered.Done()
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.calls, one.req.Id)
	c.serving, c.bytes = c.serving-1, c.bytes-len(one.req.Message)
	c.sendLocked(a)
	c.changed.Signal()
}
