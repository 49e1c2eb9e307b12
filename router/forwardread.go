package router

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/peer/liveness"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// A node without a replica needs two calls for a read-only Txn: one for the claim, and one for the keys. If the Txn reads
// single keys of one range, it is forwarded to the leader instead, which takes one. The leader makes its claim after
// the call has arrived, so the read stays linearizable.

// remoteRangeOf returns the range whose leader should serve a read-only Txn, or nil if this node should serve it.
func (c *Client) remoteRangeOf(spans []ids.Span) *Route {
	r := c.cache.lookup(spans[0].Start)
	if r == nil || r.local {
		return nil
	}
	for _, s := range spans {
		// A list may be large. This node then reads it in pieces, within its own memory limits.
		if !s.Single() || !r.desc.Span.Covers(s) {
			return nil
		}
	}
	if c.cfg.ForwardsReads == nil || !c.cfg.ForwardsReads() {
		return nil
	}
	if c.Replicas().Nearest(r.desc, c.leaders.of(r, 0)).Follower() {
		return nil // the values should not leave this zone
	}
	return r
}

// forwardRead has the leader of a range execute a read-only Txn. If done is false, the caller has to execute it,
// and so retries and finds a new leader like any read.
func (c *Client) forwardRead(ctx context.Context, r *Route, req *pb.TxnRequest, t *timing) (_ proto.Message, done bool, err error) {
	call, cancel := context.WithTimeout(liveness.Interruptible(ctx), c.CallTimeout())
	defer cancel()
	var leader ids.NodeID
	toLeader := func() (*Route, ids.NodeID) {
		leader = c.leaders.of(r, 0)
		return r, leader
	}
	begun := time.Now()
	resp := &pb.TxnResponse{}
	done, err = c.forward(call, toLeader, pontoonpb.RangeCall_TXN, req, resp, &pontoonpb.RangeReply{})
	t.remote.add(time.Since(begun), r, leader)
	if ambiguous := done && err != nil && !IsStatus(err); ambiguous && ctx.Err() == nil {
		c.leaders.handleReadError(err, r, leader) // or the next attempt would wait for the same node
	}
	if !done || err != nil {
		return nil, done && isVerdict(err), err
	}
	r.confirmLeader(leader)
	return resp, true, nil
}

// isVerdict reports whether an error is about the request, such as a denied permission, rather than about a node.
func isVerdict(err error) bool {
	code := status.Code(err)
	return IsStatus(err) && code != codes.Unavailable && code != codes.DeadlineExceeded && code != codes.Canceled
}

// forwardedReadsMax leaves most of forwardsMax to writes, even if many reads wait for a stuck lock.
const forwardedReadsMax = forwardsMax / 4

var errManyReads = status.Error(codes.ResourceExhausted, "pontoon: too many forwarded reads")

// serveForwardedRead executes another node's read-only Txn. That node has reserved no memory for the response, so it has to
// read large values itself. It does so after any ResourceExhausted.
func (c *Client) serveForwardedRead(ctx context.Context, req *pb.TxnRequest, spans []ids.Span) (proto.Message, error) {
	defer c.forwardedReads.Add(-1)
	if c.forwardedReads.Add(1) > forwardedReadsMax {
		return nil, errManyReads
	}
	memory := &eval.Allowance{Broker: c.memory, Class: budget.Lists, Max: fewBytes}
	defer memory.Grant.Done()
	return c.evaluateAsRead(ctx, req, spans, memory, &timing{start: time.Now()})
}
