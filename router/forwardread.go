package router

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/internal/peer/liveness"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// A node without a replica needs two calls for a read-only Txn: one for the claim, and one for the keys. If the Txn reads
// single keys of one range, it is forwarded to the leader instead, which takes one. The leader makes its claim after
// the call has arrived, so the read stays linearizable.

// remoteRangeOf returns the range whose leader should serve a read-only Txn of some spans, or nil if there is none.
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
	ctx, cancel := context.WithTimeout(liveness.Interruptible(ctx), c.CallTimeout())
	defer cancel()
	var leader ids.NodeID
	toLeader := func() (*Route, ids.NodeID) {
		leader = c.leaders.of(r, 0)
		return r, leader
	}
	begun := time.Now()
	resp := &pb.TxnResponse{}
	done, err = c.forward(ctx, toLeader, pontoonpb.RangeCall_TXN, req, resp, &pontoonpb.RangeReply{})
	t.remote.add(time.Since(begun), r, leader)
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

var errLargeRead = status.Error(codes.ResourceExhausted, "pontoon: the response is too large for a forwarded read")

// serveForwardedRead executes another node's read-only Txn. That node has reserved no memory for the response, so it has to
// read large values itself.
func (c *Client) serveForwardedRead(ctx context.Context, req *pb.TxnRequest) (proto.Message, error) {
	resp, _, err := c.ReadTxn(ctx, req)
	if err != nil {
		return nil, err
	}
	if proto.Size(resp) > fewBytes {
		return nil, errLargeRead
	}
	return resp, nil
}
