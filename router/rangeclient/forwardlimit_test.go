package rangeclient_test

import (
	"context"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/router/rangeclient"
	"github.com/pontoon-kv/pontoon/router/rangeclient/clienttest"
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
		handle := c.Nodes[2].Client.HandleForward(rangeclient.Coordinators{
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
