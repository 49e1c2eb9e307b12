package sim

import (
	"slices"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// A Txn has found a key absent, under a lock that only that range's leader knows. Before the Txn commits, another leader
// takes over, and may create the key.
func TestComparedKeyChangesUnderNewLeader(t *testing.T) {
	bubble(t, func(t *testing.T) {
		tr := &trap{}
		c := New(t, Options{Nodes: 4, Splits: 1, Seed: 1, Configure: func(i int, cfg *node.Config) {
			tr.configure(i, cfg)
			manualPlacement(i, cfg)
		}})
		time.Sleep(5 * time.Second) // all nodes learn the enabled features
		compared, id := Key(Keys-1), RangeID(1)
		nodes := c.holders(1, compared)
		for _, created := range []bool{false, true} {
			tr.set("before-commit", func(int) {
				leadKeyOn(c, compared, nodes[(slices.Index(nodes, c.Leader(id))+1)%len(nodes)])
				if created {
					mustPut(t, c, 1, compared, "v")
				}
			})
			resp, err := c.Node(1).KV().Txn(t.Context(), &pb.TxnRequest{
				Compare: []*pb.Compare{{Key: []byte(compared), Target: pb.Compare_MOD}}, Success: []*pb.RequestOp{opPut(Key(0), "v")},
			})
			if err != nil || resp.Succeeded == created {
				t.Errorf("created is %t: response %v, error %v", created, resp, err)
			}
		}
	})
}
