package api

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/api/grpcserver"
	"github.com/pontoon-kv/pontoon/api/inflight"
	"github.com/pontoon-kv/pontoon/api/sendbuf"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/internal/tenancy/namespace"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// The fast path serves requests without a goroutine: see the package comment. If begin finds that a request is not
// eligible, it leaves no side effects, and the request goes through the interceptors to the service.

// fastPathMethod is a gRPC method that has a fast path.
type fastPathMethod struct {
	in     *interceptor
	unsent *sendbuf.Tracker
	name   string
}

// fastPathMethods returns the fast paths of Put, Txn and Range, by full method name.
func fastPathMethods(in *interceptor, u *sendbuf.Tracker) map[string]*grpcserver.Quick {
	method := func(name string) *fastPathMethod { return &fastPathMethod{in, u, name} }
	put := fastPathWrites{method(pb.KV_Put_FullMethodName), putMutation}
	txn := fastPathWrites{method(pb.KV_Txn_FullMethodName), txnMutation}
	get := fastPathReads{method(pb.KV_Range_FullMethodName)}
	return map[string]*grpcserver.Quick{
		put.name: {New: message[pb.PutRequest], Begin: put.begin},
		txn.name: {New: message[pb.TxnRequest], Begin: txn.begin},
		get.name: {New: message[pb.RangeRequest], Begin: get.begin},
	}
}

// Sampler lets the fast path decide whether a call is traced, in place of ServerConfig.Trace.
type Sampler interface {
	// Sample decides whether a call is traced.
	Sample(ctx context.Context) bool
	// WithDecision returns a context for which ServerConfig.Trace follows an earlier decision.
	WithDecision(ctx context.Context, traced bool) context.Context
}

// unlessTraced sends traced calls down the slow path. Each call is sampled only once, because a second draw would
// change the sampling rate.
func unlessTraced(methods map[string]*grpcserver.Quick, s Sampler) {
	for _, m := range methods {
		begin := m.Begin
		m.Begin = func(call grpcserver.Waiting, req proto.Message) bool {
			traced := s.Sample(call)
			if !traced && begin(call, req) {
				return true
			}
			call.AddValues(func(ctx context.Context) context.Context { return s.WithDecision(ctx, traced) })
			return false
		}
	}
}

// fastPathCall is a call on the fast path that waits for the response of a range's leader.
type fastPathCall struct {
	*fastPathMethod
	call     grpcserver.Waiting
	ctx      context.Context // the call's context, with the result of authorization
	metrics  *methodMetrics
	client   *versionCounters
	req      proto.Message   // with full keys
	user     string          // for the audit log
	turn     inflight.Ticket // held until the response, so that a retry does not queue again
	memory   budget.Grant
	begun    time.Time
	finished atomic.Bool // set by the leader's response or by cancellation, whichever comes first

	namespaced bool // ctx is bound to a namespace
	inAudit    bool // see enterAudit
}

// prepare runs the checks that the interceptors run before a handler. It returns false if the call must take the slow
// path.
func (f *fastPathMethod) prepare(c *fastPathCall, call grpcserver.Waiting, req proto.Message) (ok bool) {
	m, err := f.in.method("unary", f.name)
	if err != nil || f.in.svc.cluster.Learner() {
		return false
	}
	if c.client, err = f.in.check(call, f.name); err != nil {
		return false
	}
	t := f.in.svc.translate(call, req)
	c.fastPathMethod, c.call, c.metrics, c.req, c.begun = f, call, m, t.full.(proto.Message), time.Now()
	c.namespaced = len(t.prefix) > 0
	if c.namespaced && tenancy.NamesRevision(req) { // Services.confine has to wait for the floor
		return false
	}
	if m.audited {
		c.user = f.in.svc.guard.User(call) // the user may be deleted before the call ends
	} else if f.in.svc.audit.WantsRead(t.full) {
		return false
	}
	c.ctx, ok = f.in.svc.guard.PermitNow(t.bind(call), m.rule, t.full)
	return ok
}

// queue calls start when the call's turn has come, or rejects the call. Neither queue nor start may block.
func (c *fastPathCall) queue(cost int64, size int, lane inflight.Lane, start func()) {
	w := c.in.svc.gate.NewWaiter(c.call, size, c.call.Run, func(turn inflight.Ticket, err error) {
		if c.turn = turn; err != nil {
			c.end(nil, c.in.svc.notAdmitted(c.call, err))
			return
		}
		start()
	})
	c.call.Notify(w) // first, because start replaces it
	w.Enqueue(cost, lane)
}

// tryFinish ends the wait and releases the call's memory. It returns true only to the first caller, who must
// respond.
func (c *fastPathCall) tryFinish() bool {
	if !c.finished.CompareAndSwap(false, true) {
		return false
	}
	c.memory.Done()
	return true
}

func (c *fastPathCall) succeed(resp proto.Message, l *latencies) {
	l.observe(time.Since(c.begun))
	c.end(resp, nil)
}

// end records the metrics and the audit entry, as the interceptors do after a handler, and responds. It repeats no
// checks: a write that may have been applied must not be reported as rejected.
func (c *fastPathCall) end(resp any, err error) {
	c.metrics.started.Inc()
	c.client.unary.Inc()
	if c.in.countUnary(c.metrics, c.begun, resp, err); proposalFailed(c.req, err) {
		c.in.metrics.failed.Inc()
	}
	c.in.attribute(c.call, c.req, resp, err)
	if c.metrics.audited || err != nil {
		c.in.svc.record(c.call, c.name, auditedClient{user: c.user}, c.req, resp, err)
	}
	if c.namespaced {
		resp, err = namespace.Of(c.ctx).Result(resp, err)
	}
	c.respond(resp, err)
}

func (c *fastPathCall) respond(resp any, err error) {
	c.leaveAudit()
	c.turn.Done(err)
	if m, ok := resp.(proto.Message); ok && err == nil && sendbuf.SizeOf(m) >= sendbuf.CountedBytes {
		resp = c.unsent.Count(c.call, m)
	}
	c.call.Answer(resp, err)
}

// recoverPanic is deferred once a call can no longer fall back to the slow path. As with the interceptor, a panic
// fails only this call.
func (c *fastPathCall) recoverPanic() {
	if p := recover(); p != nil && c.tryFinish() {
		c.end(nil, c.in.panicked(c.name, p))
	}
}

// retry serves a request on the slow path after an attempt that had no effect. It blocks, so it needs a goroutine. serve
// gets c.req, unless the client's namespace has changed.
func (c *fastPathCall) retry(l *latencies, serve func(ctx context.Context, req any) (any, error)) {
	t := translation{prefix: namespace.Of(c.ctx), original: namespace.Original(c.ctx, c.req), full: c.req}
	resp, err := c.in.serve(c.call, t, c.name, c.begun, func(ctx context.Context, req any) (any, error) {
		if err := c.in.svc.confine(ctx, req); err != nil { // the client may have joined a tenant since
			return nil, err
		}
		return serve(ctx, req)
	})
	if err == nil {
		l.observe(time.Since(c.begun))
	}
	c.respond(resp, err)
}

func message[T any, M interface {
	*T
	proto.Message
}]() proto.Message {
	return M(new(T))
}
