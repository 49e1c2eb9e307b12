package carry

import (
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/api/intake"
	"github.com/pontoon-kv/pontoon/proto/callspb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

const (
	// unsentMax bounds the bytes of answers that wait while more requests are read.
	unsentMax = 1 << 20
	// workerIdle is how long a worker waits for another call. Reusing it avoids growing a new goroutine's stack.
	workerIdle = time.Second
)

// stream is a stream of a client. The goroutine of Carry reads it.
type stream struct {
	srv  *Server
	ss   grpc.BidiStreamingServer[callspb.Requests, callspb.Answers]
	work chan *call // hands calls to idle workers
	done chan struct{}
	wg   sync.WaitGroup // workers

	// contexts has, for each method, what the contexts of its calls have in common. The reader uses it.
	contexts map[*method]context.Context

	mu      sync.Mutex
	changed sync.Cond        // signalled when there may be space for another call
	calls   map[uint64]*call // guarded by mu: the calls in progress, by the ID that the client chose
	serving int              // guarded by mu: the number of calls in progress
	bytes   int              // guarded by mu: the size of their requests
	ended   bool             // guarded by mu: the client has gone
	output                   // guarded by mu
}

// call is a call that is served.
type call struct {
	req     *callspb.Request
	method  *method
	ctx     context.Context
	cancel  context.CancelFunc
	decoded intake.Decoded
}

// Carry implements callspb.CallsServer.
func (s *Server) Carry(ss grpc.BidiStreamingServer[callspb.Requests, callspb.Answers]) error {
	if err := ss.Send(&callspb.Answers{Node: s.cfg.Node}); err != nil {
		return err
	}
	c := &stream{
		srv: s, ss: ss, work: make(chan *call), done: make(chan struct{}),
		contexts: map[*method]context.Context{}, calls: map[uint64]*call{},
	}
	c.changed.L = &c.mu
	gone := c.after(ss.Context(), c.leave)
	closing := c.after(s.cfg.Shutdown, c.close)
	err := c.read()
	if err != nil {
		c.leave()
	}
	close(c.done)
	c.wg.Wait()
	gone()
	closing()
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
		call.cancel()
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
			call := c.begin(r)
			if call == nil {
				continue
			}
			select {
			case c.work <- call:
			default:
				c.wg.Go(func() { c.worker(call) })
			}
		}
	}
}

func (c *stream) cancel(ids []uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, id := range ids {
		if call := c.calls[id]; call != nil {
			call.cancel()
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
		c.send(&answer{id: r.Id, status: statusOf(status.Errorf(codes.Unimplemented,
			"pontoon: method %q cannot be carried: call it directly", r.Method))})
		return nil
	}
	one := &call{req: r, method: m, ctx: c.contextOf(m, r.Metadata)}
	if r.TimeoutUs > 0 {
		one.ctx, one.cancel = context.WithTimeout(one.ctx, time.Duration(r.TimeoutUs)*time.Microsecond)
	} else {
		one.ctx, one.cancel = context.WithCancel(one.ctx)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ended {
		one.cancel()
	}
	c.calls[r.Id] = one
	c.serving, c.bytes = c.serving+1, c.bytes+len(r.Message)
	return one
}

// contextOf returns the context of a call, without its deadline. It is not derived from the stream's cancellation,
// because all calls would contend for that context's lock. Instead, leave cancels each call.
func (c *stream) contextOf(m *method, fields []*callspb.Field) context.Context {
	ctx := c.contexts[m]
	if ctx == nil {
		ctx = context.WithoutCancel(c.ss.Context())
		ctx = grpc.NewContextWithServerTransportStream(ctx, transportStream{m.name})
		c.contexts[m] = ctx
	}
	if len(fields) == 0 {
		return ctx
	}
	// The stream's metadata comes first, as per-RPC credentials do in an ordinary call.
	md, _ := metadata.FromIncomingContext(ctx)
	for _, f := range fields {
		md.Append(f.Key, string(f.Value))
	}
	return metadata.NewIncomingContext(ctx, md)
}

// worker serves a call, and then others as long as there are some.
func (c *stream) worker(first *call) {
	c.serve(first)
	idle := time.NewTimer(workerIdle)
	defer idle.Stop()
	for {
		select {
		case next := <-c.work:
			c.serve(next)
			idle.Reset(workerIdle)
		case <-idle.C:
			return
		case <-c.done:
			return
		}
	}
}

// serve serves a call, and sends its answer.
func (c *stream) serve(one *call) {
	a := &answer{id: one.req.Id}
	var req any
	resp, err := one.method.desc.Handler(one.method.impl, one.ctx, func(into any) error {
		req = into
		if err := one.decoded.Reserve(c.srv.cfg.Intake, one.req.Message, into.(proto.Message)); err != nil {
			return err
		}
		if err := proto.Unmarshal(one.req.Message, into.(proto.Message)); err != nil {
			return status.Errorf(codes.Internal, "pontoon: failed to decode a carried request: %v", err)
		}
		return nil
	}, c.srv.cfg.Unary)
	one.decoded.Close()
	if err == nil {
		a.data, err = c.srv.cfg.Codec.Marshal(resp)
	}
	if err != nil {
		a.status = statusOf(err)
	} else {
		a.where = c.srv.cfg.Locate(one.ctx, req, one.req.Leader)
	}
	one.cancel()
	c.mu.Lock()
	delete(c.calls, one.req.Id)
	c.serving, c.bytes = c.serving-1, c.bytes-len(one.req.Message)
	c.changed.Signal()
	c.mu.Unlock()
	c.send(a)
}

// statusOf encodes an error as gRPC does.
func statusOf(err error) []byte {
	s, ok := status.FromError(err)
	if !ok {
		s = status.FromContextError(err)
	}
	b, err := proto.Marshal(s.Proto())
	if err != nil { // the status has details that cannot be marshaled
		b, _ = proto.Marshal(status.New(s.Code(), "pontoon: failed to encode the error").Proto())
	}
	return b
}
