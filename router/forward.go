package router

import (
	"context"
	"errors"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/peer/delegate"
	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// A multi-step request is forwarded to the leader of the range that decides it, which coordinates it with local
// calls. The client's node still checks permissions and quotas, and writes the audit record.
//
// Under load or contention, package txn sends a transaction to the hub instead.

const (
	// forwardAttempts allows for one outdated leader hint and one change of users and roles.
	forwardAttempts = 3
	// forwardsMax limits the requests that a node coordinates for others. They can wait seconds for one stuck
	// range, so they do not share a limit with the reads and lookups of all other ranges.
	forwardsMax = 4096
	// forwardedBytesMax limits a forwarded request and its response, which have to fit into one message.
	forwardedBytesMax = 12 << 20
	// The coordinator reserves forwardedBytes for a forwarded request, plus forwardedCopies times its size.
	forwardedBytes, forwardedCopies = 16 << 10, 4
)

// Forward has the leader of the range that owns key coordinate a request, and fills reply. If done is false,
// the request has had no effect, and the caller coordinates it. Otherwise err is the request's own error, or an
// *ids.AmbiguousError if the reply was lost.
func (c *Client) Forward(
	ctx context.Context, key []byte, kind pontoonpb.RangeCall_Kind, req, reply proto.Message,
) (done bool, err error) {
	toLeader := func() (*Route, ids.NodeID) {
		r := c.cache.lookup(key)
		if r == nil {
			return nil, 0
		}
		_, leader := c.Leader(key)
		return r, leader
	}
	return c.forward(ctx, toLeader, kind, req, reply, &pontoonpb.RangeReply{})
}

// ForwardToLeader implements txn.Forwarder.
func (c *Client) ForwardToLeader(ctx context.Context, key []byte, op proto.Message) (resp proto.Message, done bool, err error) {
	kind, resp := txnCall(op)
	done, err = c.Forward(ctx, key, kind, op, resp)
	return resp, done, err
}

// ForwardToHub implements txn.Forwarder.
func (c *Client) ForwardToHub(ctx context.Context, op proto.Message) (resp proto.Message, spare, done bool, err error) {
	kind, resp := txnCall(op)
	hub := c.Hub()
	toHub := func() (*Route, ids.NodeID) { return nil, hub }
	var envelope pontoonpb.RangeReply
	done, err = c.forward(ctx, toHub, kind, op, resp, &envelope)
	return resp, envelope.Spare, done, err
}

// txnCall returns the kind of a Txner's request, and an empty response.
func txnCall(op proto.Message) (pontoonpb.RangeCall_Kind, proto.Message) {
	if _, ok := op.(*pb.DeleteRangeRequest); ok {
		return pontoonpb.RangeCall_DELETE_RANGE, &pb.DeleteRangeResponse{}
	}
	return pontoonpb.RangeCall_TXN, &pb.TxnResponse{}
}

// Hub implements txn.Forwarder.
func (c *Client) Hub() ids.NodeID { return c.sequencer.SequencerNode() }

// ForwardedBytes implements txn.Forwarder.
func (c *Client) ForwardedBytes() int64 { return c.serving.Load() }

// ProbableLeader implements txn.Forwarder.
func (c *Client) ProbableLeader(key []byte) (*ids.Descriptor, ids.NodeID) {
	r := c.cache.lookup(key)
	if r == nil {
		return nil, 0
	}
	return r.desc, c.leaders.of(r, 0)
}

// placementGroup addresses the calls to the hub, which leads that group.
var placementGroup = &ids.Descriptor{ID: ids.PlacementRange}

// forward is Forward to the node that target returns for each attempt, with the route that names it, or nil for the hub.
// It also fills the envelope of the reply.
func (c *Client) forward(
	ctx context.Context, target func() (*Route, ids.NodeID),
	kind pontoonpb.RangeCall_Kind, req, reply proto.Message, envelope *pontoonpb.RangeReply,
) (done bool, err error) {
	for range forwardAttempts {
		r, to := target()
		if to == 0 || to == c.self || !c.sender.Alive(to) || ctx.Err() != nil {
			break
		}
		d := placementGroup
		if r != nil {
			d = r.desc
		}
		part := callPart{auth: permittedBy(ctx), trace: c.requests.traceOf(ctx), pins: leaseowner.PinsOf(ctx)}
		if kind != pontoonpb.RangeCall_MARK_LEASE { // a revocation must finish even if its client has given up
			part.timeoutMs = millisLeft(ctx)
		}
		call, err := encodeCall(d, kind, req, part)
		if err != nil || len(call) > forwardedBytesMax {
			break
		}
		if err = c.sendForwarded(ctx, to, call, envelope); err == nil {
			err = proto.Unmarshal(envelope.Response, reply)
		}
		if refusal := checkAgain(ctx, err); refusal != nil {
			return true, refusal
		}
		switch {
		case err == nil:
			return true, nil
		case status.Code(err) == codes.ResourceExhausted: // out of memory
			return false, nil
		case errors.As(err, new(*ids.AuthOldError)): // checkAgain has authorized it again
		case ids.Retryable(err), c.sender.NotSent(err):
			if _, now := c.leaders.handleError(err, r, to); !now {
				return false, nil
			}
		case IsStatus(err):
			return true, err
		default:
			return true, &ids.AmbiguousError{Range: d.ID, Reason: "forwarded request: " + err.Error()}
		}
	}
	return false, nil
}

// millisLeft returns the time until a context's deadline, or 0 if it has none. It rounds up, so that the coordinator
// does not give up before the client.
func millisLeft(ctx context.Context) uint64 {
	deadline, ok := ctx.Deadline()
	if !ok {
		return 0
	}
	return uint64(max(0, time.Until(deadline).Milliseconds())) + 1
}

func (c *Client) sendForwarded(ctx context.Context, to ids.NodeID, call []byte, reply proto.Message) error {
	ch := make(chan answer, 1)
	c.sender.Go(ctx, to, CallForward, call, func(b []byte, err error) { ch <- answer{bytes: b, err: err} })
	select {
	case a := <-ch:
		if a.err != nil {
			return a.err
		}
		return proto.Unmarshal(a.bytes, reply)
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Coordinators execute forwarded requests on this node. They never forward them again.
type Coordinators struct {
	// Txn is Txner.Execute. It fails without effect if the response to a write would exceed responseMax bytes.
	Txn func(ctx context.Context, op proto.Message, spans eval.Spans, responseMax int) (proto.Message, error)
	// Spare reports whether this node, as the hub, wants more transactions.
	Spare func() bool
	// Revoke revokes a lease.
	Revoke func(context.Context, *pontoonpb.MarkLeaseRequest) (*pontoonpb.MarkLeaseReply, error)
}

// HandleForward returns the handler of CallForward.
func (c *Client) HandleForward(with Coordinators) func(ids.NodeID, []byte, func([]byte, error)) {
	return func(_ ids.NodeID, payload []byte, reply func([]byte, error)) {
		if !c.forwards.Run(func(ctx context.Context) { reply(c.serveForwarded(ctx, with, payload)) }) {
			reply(nil, &ids.UnavailableError{Reason: "shutting down, or too many forwarded requests"})
		}
	}
}

func (c *Client) serveForwarded(ctx context.Context, with Coordinators, payload []byte) ([]byte, error) {
	var call pontoonpb.RangeCall
	if err := proto.Unmarshal(payload, &call); err != nil {
		return nil, status.Errorf(codes.InvalidArgument, "malformed forwarded request: %v", err)
	}
	id := ids.RangeID(call.RangeId)
	if st, _ := c.ranges.Status(id); st.Leader != c.self && id != placementGroup.ID {
		return nil, &ids.NotLeaderError{Range: id, Leader: st.Leader}
	}
	// Waiting for memory could deadlock: the sender holds its own, and this node may be forwarding to it.
	size := forwardedBytes + forwardedCopies*int64(len(payload))
	g, ok := c.memory.TakeNow(budget.Writes, size)
	if !ok {
		return nil, &ids.UnavailableError{Range: id, Reason: "no memory for a forwarded request"}
	}
	defer g.Done()
	c.serving.Add(size)
	defer c.serving.Add(-size)
	pass := delegate.NewPass(call.Auth)
	// Under overload, the queue would otherwise fill with requests whose clients have given up and retried.
	timeout := c.timeout + decisionGrace
	if ms := call.TimeoutMs; ms > 0 && ms < uint64(timeout.Milliseconds()) {
		timeout = time.Duration(ms) * time.Millisecond
	}
	ctx, cancel := context.WithTimeout(auth.WithPass(ctx, pass), timeout)
	defer cancel()
	resp, err := with.execute(leaseowner.WithPins(ctx, call.LeasePins), c, &call)
	switch {
	case errors.Is(err, delegate.ErrStale):
		return nil, &ids.AuthOldError{Version: pass.Needed()}
	case err != nil:
		return nil, err
	}
	body, err := proto.Marshal(resp)
	switch {
	case err != nil:
		return nil, &ids.AmbiguousError{Range: id, Reason: err.Error()}
	case len(body) > forwardedBytesMax: // so it was read-only: a write would have failed on responseMax
		return nil, &ids.UnavailableError{Range: id, Reason: "the response is too large to forward"}
	}
	return proto.Marshal(&pontoonpb.RangeReply{Response: body, Spare: with.Spare()})
}

func (with Coordinators) execute(ctx context.Context, c *Client, call *pontoonpb.RangeCall) (proto.Message, error) {
	var op proto.Message
	switch call.Kind {
	case pontoonpb.RangeCall_TXN:
		op = &pb.TxnRequest{}
	case pontoonpb.RangeCall_DELETE_RANGE:
		op = &pb.DeleteRangeRequest{}
	case pontoonpb.RangeCall_MARK_LEASE:
		op = &pontoonpb.MarkLeaseRequest{}
	default:
		return nil, status.Errorf(codes.Unimplemented, "a request of kind %v cannot be forwarded", call.Kind)
	}
	if err := proto.Unmarshal(call.Request, op); err != nil {
		return nil, status.Errorf(codes.InvalidArgument, "malformed forwarded request: %v", err)
	}
	switch r := op.(type) {
	case *pb.TxnRequest:
		spans := eval.TxnSpans(r)
		if len(spans.Writes) == 0 && len(spans.Reads) > 0 {
			return c.serveForwardedRead(ctx, r, spans.Reads)
		}
		return with.Txn(ctx, r, spans, forwardedBytesMax)
	case *pb.DeleteRangeRequest:
		return with.Txn(ctx, r, deleteSpans(eval.DeleteSpan(r)), forwardedBytesMax)
	}
	return with.Revoke(ctx, op.(*pontoonpb.MarkLeaseRequest))
}

func deleteSpans(span ids.Span) eval.Spans {
	return eval.Spans{Writes: []ids.Span{span}, Anchor: span.Start}
}
