package router

import (
	"context"
	"fmt"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// errSeveralRanges is returned for a Put that would need a transaction.
var errSeveralRanges = status.Error(codes.Unimplemented,
	"pontoon: this node does not support cross-range writes")

// userSpan is ids.UserSpan, with one allocation less for a single key.
func userSpan(key, rangeEnd []byte) ids.Span {
	if len(rangeEnd) != 0 {
		return ids.UserSpan(key, rangeEnd)
	}
	b := make([]byte, len(key)+2)
	b[0] = ids.SpaceUser
	copy(b[1:], key)
	return ids.Span{Start: b[: len(key)+1 : len(key)+1], End: b}
}

// Mutation is a write request for the leader of its range.
type Mutation struct {
	Kind  pontoonpb.RangeCall_Kind
	Op    proto.Message
	Span  ids.Span   // the smallest span that covers all keys it may touch
	Spans eval.Spans // the individual spans; Txns only
	// Txner executes the mutation if it spans several ranges, or writes too much for one log entry.
	Txner Txner
	// First is the fast path's failed attempt, if there was one and First.Failed has allowed a retry.
	First *First
	// Memory limits the response of a read-only Txn; nil means no limit.
	Memory *eval.Allowance
}

// PutMutation returns the Mutation for a validated Put.
func PutMutation(r *pb.PutRequest) Mutation {
	return Mutation{Kind: pontoonpb.RangeCall_PUT, Op: r, Span: userSpan(r.Key, nil)}
}

// DeleteMutation returns the Mutation for a validated DeleteRange.
func DeleteMutation(r *pb.DeleteRangeRequest) Mutation {
	return Mutation{Kind: pontoonpb.RangeCall_DELETE_RANGE, Op: r, Span: userSpan(r.Key, r.RangeEnd)}
}

// TxnMutation returns the Mutation for a validated Txn, which may turn out to be read-only.
func TxnMutation(r *pb.TxnRequest) Mutation {
	m := Mutation{Kind: pontoonpb.RangeCall_TXN, Op: r, Spans: eval.TxnSpans(r)}
	var any bool
	if m.Span, any = m.Spans.Hull(); !any {
		// The Txn touches no key, so any range can return the current revision.
		m.Span = ids.Span{Start: ids.UserSpace.Start, End: ids.Next(ids.UserSpace.Start)}
	}
	return m
}

// response returns an empty response of the right type to unmarshal into.
func (m *Mutation) response() proto.Message {
	switch m.Kind {
	case pontoonpb.RangeCall_PUT:
		return &pb.PutResponse{}
	case pontoonpb.RangeCall_DELETE_RANGE:
		return &pb.DeleteRangeResponse{}
	}
	return &pb.TxnResponse{}
}

// Write sends a mutation to the leader of its range, and retries until it gets a response or times out. It retries
// only attempts that provably had no effect, so a mutation is applied at most once.
func (c *Client) Write(ctx context.Context, m *Mutation) (resp proto.Message, err error) {
	t := timing{start: time.Now()}
	defer func() {
		if err == nil {
			c.exposed.noteWritten(m, resp)
		}
		c.requests.finish(ctx, &t, m.Op, err)
	}()
	first := m.First
	if first != nil {
		t, m.First = first.t, nil
	}
	w := c.waiters.get(c.timeout - time.Since(t.start))
	outstanding := false
	defer func() { c.waiters.put(w, outstanding) }()
	if first != nil {
		if !w.sleep(ctx, pause(0, first.now)) {
			return nil, TimeoutError(ctx, t.why)
		}
		t.retrying(t.why)
	}
	for attempt := t.attempts; ; attempt++ {
		var r *Route
		var asked ids.NodeID
		if r, err = c.resolver.route(ctx, m.Span.Start); err == nil {
			t.on(r)
			if m.Kind == pontoonpb.RangeCall_TXN && len(m.Spans.Writes) == 0 && len(m.Spans.Reads) > 0 {
				// A read-only Txn is served like a read: it does not enter the write pipeline or take locks.
				return c.readOnlyTxn(ctx, m.Op.(*pb.TxnRequest), m.Spans.Reads, m.Memory, &t)
			}
			if !m.Span.Empty() && !r.desc.Span.Covers(m.Span) {
				return c.overSeveral(ctx, m, &t)
			}
			asked = c.leaders.of(r, attempt)
			t.asked = asked
			var a answer
			if a, outstanding = c.attempt(ctx, w, m, r, asked); a.err == nil {
				r.confirmLeader(asked)
				return a.message, nil
			}
			if err = a.err; rangegroup.ManyWrites(err) {
				return c.overSeveral(ctx, m, &t)
			}
		}
		if refusal := checkAgain(ctx, err); refusal != nil {
			return nil, refusal
		}
		retry, now := c.leaders.handleError(err, r, asked)
		if !retry {
			return nil, writeError(ctx, err, asked != c.self && asked != 0)
		}
		c.metrics.retries.Inc()
		t.attempts++
		if !w.sleep(ctx, pause(attempt, now)) {
			return nil, TimeoutError(ctx, err)
		}
		t.retrying(err)
	}
}

// revisionOf returns the revision in the header of a response, or 0.
func revisionOf(resp proto.Message) ids.Revision {
	if r, ok := resp.(etcdResponse); ok {
		return ids.Revision(r.GetHeader().GetRevision())
	}
	return 0
}

// attempt sends a request once. On success, a.message is the response.
func (c *Client) attempt(
	ctx context.Context, w *waiter, m *Mutation, r *Route, to ids.NodeID,
) (a answer, outstanding bool) {
	if to == c.self {
		c.ranges.Submit(rangegroup.Request{
			Range: r.desc.ID, Generation: r.desc.Generation, Op: m.Op, Auth: permittedBy(ctx), Context: ctx,
		}, w.message)
		return w.wait(ctx)
	}
	part := callPart{auth: permittedBy(ctx), trace: c.requests.traceOf(ctx), timeoutMs: millisLeft(ctx), pins: leaseowner.PinsOf(ctx)}
	call, err := encodeCall(r.desc, m.Kind, m.Op, part)
	if err != nil {
		return answer{err: status.Error(codes.Internal, err.Error())}, false
	}
	c.sender.Go(ctx, to, CallRange, call, w.bytes)
	if a, outstanding = w.wait(ctx); a.err != nil {
		return a, outstanding
	}
	a.message = m.response()
	if err := decodeReply(a.bytes, a.message); err != nil {
		// The request was executed, but its result is unreadable.
		return answer{err: &ids.AmbiguousError{Range: r.desc.ID, Reason: err.Error()}}, false
	}
	return a, false
}

// decisionGrace is how much longer than other requests a cross-range transaction may take. Until the normal timeout
// it can still be aborted without effect.
const decisionGrace = time.Second

// overSeveral executes a request as a distributed transaction, because it spans several ranges or writes too much for
// one log entry.
func (c *Client) overSeveral(ctx context.Context, m *Mutation, t *timing) (proto.Message, error) {
	t.several = true
	spans := m.Spans
	switch {
	case m.Kind == pontoonpb.RangeCall_PUT:
		return nil, errSeveralRanges
	case m.Kind == pontoonpb.RangeCall_DELETE_RANGE:
		spans = deleteSpans(m.Span)
	}
	// Leave time for the response to a Commit that is sent at the last moment.
	timed, cancel := context.WithDeadline(ctx, t.start.Add(c.timeout+decisionGrace))
	defer cancel()
	resp, err := m.Txner.Execute(timed, m.Op, spans)
	if err != nil {
		return nil, TxnError(ctx, err)
	}
	if resp == nil {
		return nil, Safe(fmt.Errorf("pontoon: a transaction ended without a response"))
	}
	return resp, nil
}

// etcdResponse is a response of etcd's API.
type etcdResponse interface{ GetHeader() *pb.ResponseHeader }

var (
	_ etcdResponse = (*pb.PutResponse)(nil)
	_ etcdResponse = (*pb.DeleteRangeResponse)(nil)
	_ etcdResponse = (*pb.TxnResponse)(nil)
)
