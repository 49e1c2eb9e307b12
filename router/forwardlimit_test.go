package router_test

import (
	"context"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/router/clienttest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// TestStuckForwardsSpareReads: forwarded requests that wait do not keep a node from serving reads.
func TestStuckForwardsSpareReads(t *testing.T) {
	clienttest.Run(t, 5, []string{"m"}, func(c *clienttest.Cluster) {
		const upper = ids.FirstUserRange + 1 // node 2 leads it, and node 1 has no replica
		c.Nodes[1].Put(t, "z", "v")
		stuck := make(chan struct{})
		defer close(stuck)
		handle := c.Nodes[2].Client.HandleForward(router.Coordinators{
			Spare: func() bool { return true },
			Revoke: func(context.Context, *pontoonpb.MarkLeaseRequest) (*pontoonpb.MarkLeaseReply, error) {
				<-stuck
				return &pontoonpb.MarkLeaseReply{}, nil
			},
		})
		call, err := proto.Marshal(&pontoonpb.RangeCall{RangeId: uint64(upper), Kind: pontoonpb.RangeCall_MARK_LEASE})
		if err != nil {
			t.Fatal(err)
		}
		for range 10_000 {
			handle(1, call, func([]byte, error) {})
		}
		if got := c.Nodes[1].Get(t, &pb.RangeRequest{Key: []byte("m"), RangeEnd: []byte("zz")}); got.Count != 1 {
			t.Errorf("%d keys, want 1", got.Count)
		}
	})
}

// TestForwardCarriesDeadline: the coordinator gives up on a transaction when its client does, and not earlier.
func TestForwardCarriesDeadline(t *testing.T) {
	clienttest.Run(t, 5, []string{"m"}, func(c *clienttest.Cluster) {
		n := c.Nodes[1]
		c.Lead(ids.FirstUserRange+1, 3)
		n.Put(t, "z", "v") // the node learns the leader
		left := make(chan time.Duration, 1)
		note := func(ctx context.Context) {
			deadline, _ := ctx.Deadline()
			left <- time.Until(deadline)
		}
		handle := c.Nodes[3].Client.HandleForward(router.Coordinators{
			Spare: func() bool { return true },
			Txn: func(ctx context.Context, _ proto.Message, _ eval.Spans, _ int) (proto.Message, error) {
				note(ctx)
				return &pb.TxnResponse{}, nil
			},
			Revoke: func(ctx context.Context, _ *pontoonpb.MarkLeaseRequest) (*pontoonpb.MarkLeaseReply, error) {
				note(ctx)
				return &pontoonpb.MarkLeaseReply{}, nil
			},
		})
		n.OnCall = func(_ ids.NodeID, kind router.CallKind, payload []byte) (error, bool) {
			if kind == router.CallForward {
				handle(n.ID, payload, func([]byte, error) {})
			}
			return nil, true
		}
		const short, longest = 250 * time.Millisecond, 20 * time.Second
		for _, tc := range []struct {
			kind                 pontoonpb.RangeCall_Kind
			req                  proto.Message
			timeout, least, most time.Duration
		}{
			{pontoonpb.RangeCall_TXN, &pb.TxnRequest{}, short, short, short + time.Millisecond},
			{pontoonpb.RangeCall_TXN, &pb.TxnRequest{}, time.Hour, 5 * time.Second, longest},
			{pontoonpb.RangeCall_MARK_LEASE, &pontoonpb.MarkLeaseRequest{}, short, 5 * time.Second, longest},
		} {
			ctx, cancel := context.WithTimeout(context.Background(), tc.timeout)
			_, _ = n.Client.Forward(ctx, ids.UserKey([]byte("z")), tc.kind, tc.req, &pb.TxnResponse{})
			cancel()
			if got := <-left; got < tc.least || got > tc.most {
				t.Errorf("%v with a timeout of %v: the coordinator has %v", tc.kind, tc.timeout, got)
			}
		}
	})
}
