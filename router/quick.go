package router

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/budget"
	"github.com/pontoon-kv/pontoon/router/grpcserver"
	"github.com/pontoon-kv/pontoon/router/internal/sendbuf"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// The fast path serves requests without a goroutine: see the package comment. If begin sees that a request needs
// more, it does nothing, and the interceptors and the service get the request.

// quickMethod is a method whose calls may have no goroutine.
type quickMethod struct {
	in     *interceptor
	unsent *sendbuf.Tracker
	name   string
}

// quickMethods returns what grpcserver needs of these methods.
func quickMethods(in *interceptor, u *sendbuf.Tracker) map[string]*grpcserver.Quick {
	method := func(name string) *quickMethod { return &quickMethod{in, u, name} }
	put := quickWrites{method(pb.KV_Put_FullMethodName), putMutation}
	txn := quickWrites{method(pb.KV_Txn_FullMethodName), txnMutation}
	get := quickReads{method(pb.KV_Range_FullMethodName)}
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

// unlessTraced leaves the calls that are traced to the interceptors. Each call is sampled only once: a second
// draw would change the share of calls that are traced.
func unlessTraced(methods map[string]*grpcserver.Quick, s Sampler) {
	for _, m := range methods {
		begin := m.Begin
		m.Begin = func(call grpcserver.Waiting, req proto.Message) bool {
			traced := s.Sample(call)
			if !traced && begin(call, req) {
				return true
			}
			grpcserver.AddValues(call, func(ctx context.Context) context.Context { return s.WithDecision(ctx, traced) })
			return false
		}
	}
}

// quickCall is a call that waits for the answer of a leader.
type quickCall struct {
	*quickMethod
	call      grpcserver.Waiting
	ctx       context.Context // that of the call, with what it was permitted by
	metrics   *methodMetrics
	client    *versionCounters
	req       proto.Message
	user      string // for the audit log
	admission admission
	begun     time.Time
	over      atomic.Bool // the leader has answered, or the wait has ended: only the first of these counts
}

// prepare does for a call what the interceptors do first. It returns false if they have to do it.
func (q *quickMethod) prepare(c *quickCall, call grpcserver.Waiting, req proto.Message) (ok bool) {
	m, err := q.in.method("unary", q.name)
	if err != nil || q.in.rt.cluster.Learner() {
		return false
	}
	if c.client, err = q.in.check(call); err != nil {
		return false
	}
	c.quickMethod, c.call, c.metrics, c.req, c.begun = q, call, m, req, time.Now()
	if m.audited {
		c.user = q.in.rt.guard.User(call) // the user may be gone when the call ends
	}
	c.ctx, ok = q.in.rt.guard.PermitNow(call, m.rule, req)
	return ok
}

// wins ends the wait. Only the first caller may answer the call.
func (c *quickCall) wins() bool {
	if !c.over.CompareAndSwap(false, true) {
		return false
	}
	c.admission.done()
	return true
}

func (c *quickCall) succeed(resp proto.Message, l *latencies) {
	l.observe(time.Since(c.begun))
	c.end(resp, nil)
}

// end does what the interceptors do last, and answers the call. It checks nothing again: a write that may have
// had its effect must not be reported as refused.
func (c *quickCall) end(resp any, err error) {
	c.metrics.started.Inc()
	c.client.unary.Inc()
	if c.in.countUnary(c.metrics, c.begun, resp, err); proposalFailed(c.req, err) {
		c.in.metrics.failed.Inc()
	}
	if c.metrics.audited || err != nil {
		c.in.rt.record(c.call, c.name, c.user, c.req, resp, err)
	}
	c.answer(resp, err)
}

func (c *quickCall) answer(resp any, err error) {
	if m, ok := resp.(proto.Message); ok && err == nil && sendbuf.SizeOf(m) >= sendbuf.CountedBytes {
		resp = c.unsent.Count(c.call, budget.Reads, m)
	}
	c.call.Answer(resp, err)
}

// catch is deferred by begin once it cannot go back any more. After a panic only this call fails, as with the
// interceptor.
func (c *quickCall) catch() {
	if p := recover(); p != nil && c.wins() {
		c.end(nil, c.in.panicked(c.name, p))
	}
}

// again serves a request that has had no effect with the interceptor, on a goroutine.
func (c *quickCall) again(l *latencies, serve func(ctx context.Context, req any) (any, error)) {
	resp, err := c.in.serve(c.call, c.req, c.name, c.begun, serve)
	if err == nil {
		l.observe(time.Since(c.begun))
	}
	c.answer(resp, err)
}

func message[T any, M interface {
	*T
	proto.Message
}]() proto.Message {
	return M(new(T))
}
