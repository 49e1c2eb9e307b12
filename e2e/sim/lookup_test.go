package sim

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/e2e/history"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// descriptorCounter counts the descriptors that a node receives from the directory.
type descriptorCounter struct {
	node.PeerTransport
	received *atomic.Int64
}

func (t descriptorCounter) Go(
	ctx context.Context, to ids.NodeID, m transport.Method, payload []byte, done func([]byte, error),
) {
	t.PeerTransport.Go(ctx, to, m, payload, func(answer []byte, err error) {
		var reply pontoonpb.PlacementReply
		if m == transport.MethodPlacement && proto.Unmarshal(answer, &reply) == nil {
			t.received.Add(int64(len(reply.Ranges)))
		}
		done(answer, err)
	})
}

// TestStaleRouteReadsFewDescriptors: a node's route leads to a replica that is gone. The node reads that range's
// descriptor, not the directory.
func TestStaleRouteReadsFewDescriptors(t *testing.T) {
	bubble(t, func(t *testing.T) {
		const reader = 6 // has no replica of the placement group
		var received atomic.Int64
		c := New(t, Options{Seed: 1, Nodes: 6, Splits: 30, Policy: node.LeadersSpread, Configure: func(i int, cfg *node.Config) {
			cfg.Balance.Paused = map[string]bool{"repair": true, "replicas": true, "spread": true, "leaders": true}
			if open := cfg.Transport; i == reader {
				cfg.Transport = func(p node.TransportParams) (node.PeerTransport, error) {
					t, err := open(p)
					return descriptorCounter{t, &received}, err
				}
			}
		}})
		d, err := c.Node(1).Process().RangeOf(t.Context(), []byte(Key(0)))
		c.must(err)
		if _, here := d.On(c.Node(reader).id); here {
			t.Fatalf("node %d has a replica of %v", reader, d)
		}
		old, next := c.indexes([]ids.NodeID{d.Replicas[0].Node})[0], c.indexes([]ids.NodeID{d.Replicas[1].Node})[0]
		c.Transfer(d.ID, old)
		time.Sleep(time.Second)
		mustPut(t, c, reader, Key(0), "before")
		c.Transfer(d.ID, next)
		time.Sleep(time.Second)
		c.must(removeReplica(t.Context(), c, next, Key(0), old))
		time.Sleep(10 * time.Second)

		received.Store(0)
		mustPut(t, c, reader, Key(0), "after")
		if n := received.Load(); n < 1 || n > 2 {
			t.Errorf("the stale route cost %d descriptors, want its own and at most a neighbour's", n)
		}
	})
}

// TestStaleRouteToLostRange: a node misses a split, and then the left half loses quorum. The right half still serves it.
func TestStaleRouteToLostRange(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c, holders, others := beforeSplit(t, 1)
		survivor, reader := holders[2], others[1]
		c.must(c.Split(survivor, "m"))
		moveReplica(c, survivor, "z", holders[1], others[0])
		time.Sleep(time.Second)
		c.Suspend(holders[0])
		c.Suspend(holders[1])
		defer c.Heal()
		c.Eventually(20*time.Second, "the right half is read", func() error {
			return errorOf(c.Node(reader).KV().Range(t.Context(), &pb.RangeRequest{Key: []byte("z")}))
		})
	})
}

// TestWatchThroughLostRange: the only surviving replica of the left half has missed the split, so it accepts
// subscriptions to the keys of the right half. No leader is left to contradict it.
//
//longtest:quick
func TestWatchThroughLostRange(t *testing.T) {
	seeds(t, func(t *testing.T, seed uint64) {
		c, holders, others := beforeSplit(t, seed)
		survivor, leader := holders[2], holders[0]
		c.Transfer(RangeID(0), leader)
		time.Sleep(time.Second)
		for _, i := range holders[:2] {
			c.net.MuteRange(c.Node(i).id, c.Node(survivor).id, RangeID(0))
		}
		c.must(c.Split(leader, "m"))
		moveReplica(c, leader, "z", survivor, others[0])
		moveReplica(c, leader, "z", holders[1], others[1])
		time.Sleep(time.Second)
		c.Suspend(holders[0])
		c.Suspend(holders[1])
		defer c.Heal()
		time.Sleep(10 * time.Second)
		rev := mustPut(t, c, others[0], "z", "after")
		for _, i := range []int{survivor, others[2]} {
			watchOne(c, i, history.Span{Key: "z"}, rev).awaits(c, 10*time.Second, rev)
		}
	})
}

// beforeSplit returns a cluster with one user range that every node has a route to, the nodes with its replicas, and
// the others.
func beforeSplit(t *testing.T, seed uint64) (c *Cluster, holders, others []int) {
	c = New(t, Options{Seed: seed, Nodes: 6, Splits: -1, Configure: func(_ int, cfg *node.Config) {
		cfg.Balance.Paused = map[string]bool{"repair": true, "replicas": true, "spread": true, "leaders": true, "finish": true, "merge": true}
	}})
	holders = c.holders(1, "z")
	for i := 1; i <= c.Size(); i++ {
		if mustPut(t, c, i, "z", "before"); !slices.Contains(holders, i) {
			others = append(others, i)
		}
	}
	time.Sleep(5 * time.Second)
	return c, holders, others
}
