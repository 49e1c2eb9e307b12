package kvdiff

import (
	"context"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/pontoon-kv/pontoon/e2e/peers/embedded"
)

// expected returns the answer that Pontoon must give. It is that of the previous release, if the run has it, except
// where Pontoon follows the current one.
func (r *run) expected(ctx context.Context, c *call) answer {
	var current answer
	current.resp, current.err = embedded.KeepLeases(c.req, func(req proto.Message) (proto.Message, error) {
		return r.ask(ctx, c, req, etcdSide)
	})
	if r.previous == nil {
		return current
	}
	var previous answer
	previous.resp, previous.err = r.ask(ctx, c, c.req, previousSide)
	if embedded.FollowsCurrent(c.req, current.err, previous.err) {
		return current
	}
	if status, ok := previous.resp.(*pb.StatusResponse); ok && current.err == nil {
		status.Version = current.resp.(*pb.StatusResponse).Version
	}
	return previous
}

// TestKeysOnlyLease checks the reason for embedded.KeepLeases: only etcd 3.7 leaves the lease out of a keys-only read.
func TestKeysOnlyLease(t *testing.T) {
	t.Parallel()
	const lease = 7
	leaseAt := func(addr string) int64 {
		client := embedded.Dial(t, addr)
		var resp proto.Message
		for _, req := range []proto.Message{
			&pb.LeaseGrantRequest{ID: lease, TTL: weeks},
			&pb.PutRequest{Key: []byte("lock"), Lease: lease},
			&pb.RangeRequest{Key: []byte("lock"), KeysOnly: true},
		} {
			var err error
			if resp, err = client.Do(t.Context(), req); err != nil {
				t.Fatal(err)
			}
		}
		return resp.(*pb.RangeResponse).Kvs[0].Lease
	}
	node := startNodes(t, clusterOptions{nodes: 1, maxTxnOps: 128, listen: true})[0]
	if got := leaseAt(node.ClientAddr()); got != lease {
		t.Errorf("Pontoon returns lease %d, want %d", got, lease)
	}
	etcd := embedded.Start(t, 128)
	if got := leaseAt(etcd.Clients[0].Addr().String()); got != 0 {
		t.Errorf("the embedded etcd returns lease %d: remove embedded.KeepLeases, and update differences-from-etcd.md", got)
	}
	if addr := etcd.StartPrevious(t); addr != "" {
		if got := leaseAt(addr); got != lease {
			t.Errorf("etcd %s returns lease %d, want %d", embedded.PreviousRelease, got, lease)
		}
	}
}
