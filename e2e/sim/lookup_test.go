package sim

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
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
		const key = "z"
		c := New(t, Options{Seed: 1, Nodes: 5, Splits: -1, Configure: func(_ int, cfg *node.Config) {
			cfg.Balance.Paused = map[string]bool{"repair": true, "replicas": true, "spread": true, "leaders": true, "finish": true, "merge": true}
		}})
		holders := c.holders(1, key)
		others := slices.DeleteFunc([]int{1, 2, 3, 4, 5}, func(i int) bool { return slices.Contains(holders, i) })
		survivor, reader := holders[2], others[1]
		mustPut(t, c, reader, key, "before")
		time.Sleep(5 * time.Second)
		c.must(c.Split(survivor, "m"))
		from, to := uint64(c.Node(holders[1]).id), uint64(c.Node(others[0]).id)
		for _, step := range []*pontoonpb.ChangeReplicasRequest{{Add: to}, {Promote: []uint64{to}, Remove: []uint64{from}}} {
			c.Eventually(10*time.Second, "the replica moves", func() error {
				return errorOf(c.Node(survivor).Process().ChangeReplicas(t.Context(), []byte(key), step))
			})
		}
		time.Sleep(time.Second)
		c.Suspend(holders[0])
		c.Suspend(holders[1])
		defer c.Heal()
		c.Eventually(20*time.Second, "the right half is read", func() error {
			return errorOf(c.Node(reader).KV().Range(t.Context(), &pb.RangeRequest{Key: []byte(key)}))
		})
	})
}
