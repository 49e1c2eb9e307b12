package sim

import (
	"slices"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/e2e/history"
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

// The anchor's leader, which coordinates a Txn, loses the links to its followers. A new leader lacks its volatile locks,
// and cannot bound the revision. So without a relay, a watcher of the other key waits until the attempt is aborted.
func TestWatcherBehindStrandedCoordinator(t *testing.T) {
	for name, test := range map[string]struct {
		relay  bool
		within time.Duration
	}{"relay": {true, 4 * time.Second}, "no relay": {false, 11 * time.Second}} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				tr := &trap{}
				opt := Options{Nodes: 7, Splits: 6, Seed: 1, Configure: func(i int, cfg *node.Config) {
					tr.configure(i, cfg)
					manualPlacement(i, cfg)
				}}
				if !test.relay {
					opt.NoRelay = AllNodes
				}
				c := New(t, opt)
				time.Sleep(5 * time.Second) // all nodes learn the enabled features
				anchor, other := c.disjointRanges()
				nodes, healthy := c.holders(1, Key(anchor)), c.holders(1, Key(other))[0]
				leadKeyOn(c, Key(anchor), nodes[0])
				w := watchOne(c, healthy, history.Span{Key: Key(other), End: Key(other) + "0"}, 0)
				tr.set("before-commit", func(int) { c.cutFrom(nodes[0], nodes[1:]) })
				c.wg.Go(func() { _ = putAll(c, nodes[0], Key(anchor), Key(other)) })
				<-tr.sprung
				time.Sleep(100 * time.Millisecond)
				t.Logf("the watcher waited %v", w.awaits(c, test.within, mustPut(t, c, healthy, Key(other)+"/later", "x")))
				have, err := c.listAll(healthy)
				if c.must(err); have[Key(anchor)] != have[Key(other)] {
					t.Errorf("half a transaction: %v", have)
				}
			})
		})
	}
}
