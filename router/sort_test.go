package router_test

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/router/clienttest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
)

// sortAll answers a sorted request by sorting all of its keys. Spans of up to small keys use etcd's unstable sort.
func sortAll(c *clienttest.Cluster, req *pb.RangeRequest, small int) *pb.RangeResponse {
	all := proto.CloneOf(req)
	all.Limit, all.SortOrder, all.SortTarget = 0, 0, 0
	resp := c.Do(all).Response.(*pb.RangeResponse)
	resp.More = int64(len(resp.Kvs)) > req.Limit
	sortKeys := slices.SortFunc[[]*mvccpb.KeyValue]
	if resp.More && resp.Count > int64(small) {
		sortKeys = slices.SortStableFunc
	}
	sortKeys(resp.Kvs, func(a, b *mvccpb.KeyValue) int {
		if req.SortOrder == pb.RangeRequest_DESCEND {
			a, b = b, a
		}
		return [...]int{
			pb.RangeRequest_VERSION: cmp.Compare(a.Version, b.Version),
			pb.RangeRequest_CREATE:  cmp.Compare(a.CreateRevision, b.CreateRevision),
			pb.RangeRequest_MOD:     cmp.Compare(a.ModRevision, b.ModRevision),
			pb.RangeRequest_VALUE:   bytes.Compare(a.Value, b.Value),
		}[req.SortTarget]
	})
	resp.Kvs = resp.Kvs[:min(int(req.Limit), len(resp.Kvs))]
	return resp
}

// The result of a sort with a limit does not depend on ranges, replicas or the size of pieces.
//
//longtest:search
func TestSortWithLimit(t *testing.T) {
	seed := longtest.FirstSeed()
	rng := rand.New(rand.NewPCG(seed, 1))
	t.Cleanup(threshold.Reset)
	for range 12 {
		small := 1 << rng.IntN(7)
		threshold.Set("topk.SmallKeys", small)
		threshold.Set("router.readAnswerBytes", 100<<rng.IntN(6))
		threshold.Set("router.localPageBytes", 100<<rng.IntN(6))
		clienttest.Run(t, 5, []string{"07", "08", "30"}[rng.IntN(4):], func(c *clienttest.Cluster) {
			c.Load(rng, 200)
			for range 60 {
				req := clienttest.RandomRange(rng, int64(c.Current())-1)
				req.Limit, req.KeysOnly = 1+rng.Int64N(8), false
				req.SortTarget = pb.RangeRequest_SortTarget(1 + rng.IntN(4))
				if req.MinModRevision == 0 { // with a filter, a target alone sorts before the limit
					req.SortOrder = pb.RangeRequest_SortOrder(1 + rng.IntN(2))
				}
				n, want := c.Nodes[ids.NodeID(1+rng.IntN(5))], sortAll(c, req, small)
				txn, err := n.Txn(context.Background(), &pb.TxnRequest{Success: []*pb.RequestOp{opGet(req)}})
				if err != nil {
					t.Fatalf("seed %d: %v: %v", seed, req, err)
				}
				for i, got := range []*pb.RangeResponse{n.Get(t, req), txn.Responses[0].GetResponseRange()} {
					if got.Header = want.Header; !proto.Equal(got, want) {
						t.Fatalf("seed %d, node %d, read %d: %v\ngot  %v\nwant %v", seed, n.ID, i, req, got, want)
					}
				}
			}
		})
	}
}

// Each range returns only one key more than the limit, and the best one is read again with its value.
func TestRangesSelectSortedKeys(t *testing.T) {
	const keys = 400
	clienttest.Run(t, 5, []string{"200"}, func(c *clienttest.Cluster) {
		for i := range keys {
			c.Nodes[1].Put(t, fmt.Sprintf("%03d", i), "v")
		}
		req := &pb.RangeRequest{
			Key: []byte("0"), RangeEnd: []byte("9"), MinModRevision: 5, Limit: 1,
			SortTarget: pb.RangeRequest_MOD, SortOrder: pb.RangeRequest_DESCEND,
		}
		for id, n := range c.Nodes {
			c.KeysRead.Store(0)
			n.Get(t, req)
			_, err := n.Txn(context.Background(), &pb.TxnRequest{Success: []*pb.RequestOp{opGet(req)}})
			if read := c.KeysRead.Load(); err != nil || read != 10 {
				t.Errorf("node %d: two reads of two ranges returned %d keys, %v", id, read, err)
			}
		}
	})
}
