package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// userRangesLedBy returns the number of ranges with users' keys that node i leads.
func userRangesLedBy(c *Cluster, i int) (count int) {
	p := c.Node(i).Process()
	if p == nil {
		return 0
	}
	for _, s := range p.Statuses() {
		if s.Descriptor.ID >= ids.FirstUserRange && s.Leader == c.Node(i).id {
			count++
		}
	}
	return count
}

// modelSequencerCPUs saturates a node that has both the sequencer and a user's range, while busy has a cluster.
func modelSequencerCPUs(i int, cfg *node.Config, busy *atomic.Pointer[Cluster]) {
	const base, perRange, forSequencer = 0.1, 0.3, 0.5
	cfg.CPUs = func() (used, cpus float64) {
		c := busy.Load()
		if c == nil {
			return base, 1
		}
		used = base + perRange*float64(userRangesLedBy(c, i))
		if p := c.Node(i).Process(); p != nil && p.Sequencer() == c.Node(i).id {
			used += forSequencer
		}
		return min(used, 1), 1
	}
}

// preferLeadersOn returns a rule that puts leaders on the node with the label node=i.
func preferLeadersOn(i int) *rule.Rule {
	return &rule.Rule{Leaders: []string{fmt.Sprint("node=", i)}}
}

// TestSequencerGetsItsOwnNode: a saturated sequencer's node gives up its busy ranges. When a rule brings some back, the
// sequencer moves instead, and the next planner leaves it at that. No request fails meanwhile.
func TestSequencerGetsItsOwnNode(t *testing.T) {
	threshold.Set("balancer.capacityMin", 1)
	threshold.Set("balancer.saturatedSeconds", 3)
	t.Cleanup(threshold.Reset)
	runSeed(t, max(*seedFlag, 1), func(t *testing.T, seed uint64) {
		const nodes, ranges = 8, 6
		var busy atomic.Pointer[Cluster]
		c := New(t, Options{Seed: seed, Nodes: nodes, Splits: ranges - 1, Configure: func(i int, cfg *node.Config) {
			cfg.Labels = map[string]string{"node": fmt.Sprint(i)}
			modelSequencerCPUs(i, cfg, &busy)
		}})
		ctx, stop := context.WithCancel(t.Context())
		var clients sync.WaitGroup
		defer clients.Wait()
		defer stop()
		for i := 1; i <= nodes; i++ {
			clients.Go(func() { putAndGet(ctx, t, c.Node(i), rand.New(rand.NewPCG(seed, uint64(i)))) })
		}
		leadsNone := func() error {
			home := c.Sequencer()
			if home == 0 || userRangesLedBy(c, home) > 0 {
				return fmt.Errorf("the sequencer is on node %d, which leads busy ranges", home)
			}
			return nil
		}
		c.Eventually(time.Minute, "leaders are colocated", func() error {
			if leadsNone() == nil {
				return fmt.Errorf("node %d leads no busy range", c.Sequencer())
			}
			return nil
		})
		busy.Store(c)
		c.Eventually(2*time.Minute, "the sequencer's node is freed", leadsNone)

		first := c.Sequencer()
		tie := preferLeadersOn(first)
		c.must(c.Node(1).Process().PutSetting(t.Context(), tie.Setting(), tie.Value()))
		c.Eventually(2*time.Minute, "the sequencer moves", func() error {
			if c.Sequencer() == first {
				return fmt.Errorf("it is still on node %d", first)
			}
			return leadsNone()
		})
		second := c.Sequencer()
		for range 40 {
			time.Sleep(time.Second)
			c.must(leadsNone())
			if now := c.Sequencer(); now != second {
				t.Fatalf("the sequencer has moved again, from node %d to %d", second, now)
			}
		}
	})
}

// putAndGet writes random keys through a node and reads them back, until ctx ends. Every request must succeed.
func putAndGet(ctx context.Context, t *testing.T, n *Node, rng *rand.Rand) {
	for ctx.Err() == nil {
		key := fmt.Appendf(nil, "%s/%d", Key(rng.IntN(Keys)), n.index)
		put, err := n.KV().Put(t.Context(), &pb.PutRequest{Key: key})
		if err != nil {
			t.Errorf("a put through node %d failed: %v", n.index, err)
			return
		}
		got, err := n.KV().Range(t.Context(), &pb.RangeRequest{Key: key})
		if err != nil || len(got.Kvs) != 1 || got.Kvs[0].ModRevision != put.Header.Revision {
			t.Errorf("a get through node %d after revision %d returned %v, %v", n.index, put.Header.Revision, got, err)
			return
		}
		time.Sleep(time.Duration(rng.Int64N(int64(400 * time.Millisecond))))
	}
}
