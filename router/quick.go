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

// Most requests for a key need nothing but one answer of its range's leader. They have no goroutine while
// they wait for that:
//
//	connection's reader ─► begin ─► rangeclient ─► leader
//	connection's output ◄─ answer ◄──── done ◄───────┘
//	                                     │ anything else
//	                                     └─► a goroutine, with the interceptor
//
// If begin sees that a request needs more than that, it does nothing, and the interceptors and the service
// get the request. The rules for requests are theirs. begin only knows when none of them applies.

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

// quickCall is a call that waits for the answer of a leader.
type quickCall struct {
	*quickMethod
	call      grpcserver.Waiting
	ctx       context.Context // that of the call, with what it was permitted by
	metrics   *methodMetrics
	client    *versionCounters
	req       proto.Message
	admission admission
	begun     time.Time
	over      atomic.Bool // the leader has answered, or the wait has ended: only the first of these counts
}

// prepare does for a call what the interceptors do first. It returns false if they have to do it.
func (q *quickMethod) prepare(c *quickCall, call grpcserver.Waiting, req proto.Message) (ok bool) {
	m, err := q.in.method("unary", q.name)
	if err != nil || m.audited || q.in.rt.cluster.Learner() {
		return false
	}
	if c.client, err = q.in.check(call); err != nil {
		return false
	}
	c.quickMethod, c.call, c.metrics, c.req, c.begun = q, call, m, req, time.Now()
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

// succeed does what the interceptors do last for a call that succeeds.
func (c *quickCall) succeed(resp proto.Message, l *latencies) {
	c.metrics.started.Inc()
	c.client.unary.Inc()
	l.observe(time.Since(c.begun))
	c.in.countUnary(c.metrics, c.begun, resp, nil)
	c.answer(resp, nil)
}

func (c *quickCall) answer(resp any, err error) {
	if m, ok := resp.(proto.Message); ok && err == nil && sendbuf.SizeOf(m) >= sendbuf.CountedBytes {
		resp = c.unsent.Count(c.call, budget.Reads, m)
	}
	c.call.Answer(resp, err)
}

// catch is deferred by begin once it cannot go back any more. After a panic only this call fails, as with the
// interceptor.
func (c *quickCall) catch(l *latencies) {
	if p := recover(); p != nil && c.wins() {
		err := c.in.panicked(c.name, p)
		c.call.Run(func() { c.again(l, func(context.Context, any) (any, error) { return nil, err }) })
	}
}

// again serves a request with the interceptor, on a goroutine.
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
