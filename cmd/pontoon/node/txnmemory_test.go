package node

import (
	"errors"
	"net/url"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// TestTxnWithoutMemory: the leader rejects a write whose response it has no memory for, before it takes effect.
// Lists that use all of their share do not cause that.
func TestTxnWithoutMemory(t *testing.T) {
	free := func() []url.URL { return []url.URL{{Scheme: "http", Host: "127.0.0.1:0"}} }
	c := Default()
	c.DataDir, c.CacheBytes, c.MemTableBytes, c.MemoryLimit = t.TempDir(), 1<<20, 1<<20, memoryLimitMin
	c.ListenClientURLs, c.ListenPeerURLs = free(), free()
	c.SetInitialClusterFromSelf()
	n := start(t, c)
	if _, err := n.KV().Put(t.Context(), &pb.PutRequest{Key: []byte("a"), Value: make([]byte, 1<<20)}); err != nil {
		t.Fatal(err)
	}
	txn := &pb.TxnRequest{Success: []*pb.RequestOp{
		{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("c")}}},
		{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte("b")}}},
	}}
	reserve := n.memory.Hold(budget.Writes, budget.Flow{}, n.memory.Limit()/32) // writes could use that in any case
	defer reserve.Done()
	other := n.memory.Hold(budget.Lists, budget.Flow{}, n.memory.Most(budget.Writes)-reserve.Bytes()-1<<20)
	defer other.Done()
	if _, err := n.KV().Txn(t.Context(), txn); !errors.Is(err, rpctypes.ErrGRPCRequestTooManyRequests) {
		t.Errorf("without memory: %v", err)
	}
	other.Return(other.Bytes() - n.memory.Most(budget.Lists))
	resp, err := n.KV().Txn(t.Context(), txn)
	if err != nil {
		t.Fatalf("beside lists: %v", err)
	}
	if keys := resp.Responses[0].GetResponseRange().Count; keys != 1 {
		t.Errorf("%d keys: the rejected transaction has written one", keys)
	}
}
