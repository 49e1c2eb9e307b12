package sim

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// scaleRanges makes a small range hold 16 KiB, and a full one 256 KiB.
func scaleRanges(t *testing.T) {
	threshold.Set("balancer.rangeKiB", 256)
	t.Cleanup(threshold.Reset)
}

// fillKiB writes 1 KiB to each of some keys.
func (c *Cluster) fillKiB(keys int) {
	for k := range keys {
		put := &pb.PutRequest{Key: fmt.Appendf(nil, "fill/%04d", k), Value: []byte(strings.Repeat("v", 1<<10))}
		c.Eventually(10*time.Second, "a put", func() error {
			_, err := c.Node(1).KV().Put(c.t.Context(), put)
			return err
		})
	}
}

// userRanges returns the number of user ranges, and the least number of them on any node.
func (c *Cluster) userRanges() (ranges, least int) {
	held := make([]int, c.Size())
	c.must(c.eachRange(1, func(d *ids.Descriptor) error {
		if d.ID != ids.PlacementRange && ids.UserSpace.Covers(d.Span) {
			ranges++
			for _, i := range c.votersOf(d) {
				held[i-1]++
			}
		}
		return nil
	}))
	least = ranges
	for _, n := range held {
		least = min(least, n)
	}
	return ranges, least
}

// TestRangesSplitOnDemand: three members keep twelve small ranges' worth of data in one. It is split when nodes join, and
// merges when they leave.
func TestRangesSplitOnDemand(t *testing.T) {
	scaleRanges(t)
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Nodes: 3, Replicas: 3, Splits: -1, Configure: func(_ int, cfg *node.Config) {
			cfg.Balance.MergeAfter = 20 * time.Second
		}})
		c.fillKiB(170)
		expect := func(what string, holds func(ranges, least int) bool) {
			check := func() error {
				if ranges, least := c.userRanges(); !holds(ranges, least) {
					return fmt.Errorf("there are %d ranges, and some node has %d", ranges, least)
				}
				return nil
			}
			c.Eventually(2*time.Minute, what, check)
			c.always(30*time.Second, what, check)
		}
		expect("one range", func(ranges, _ int) bool { return ranges == 1 })
		joined := []int{c.Join(), c.Join(), c.Join()}
		expect("few ranges on all nodes", func(ranges, least int) bool { return ranges <= 8 && least > 0 })
		for _, i := range joined {
			c.SetState(1, i, pontoonpb.NodeState_NODE_LEAVING)
		}
		expect("one range again", func(ranges, _ int) bool { return ranges == 1 })
	})
}

// TestRangesMergeAfterUpgrade: the ranges of a release with fixed sizes merge without waiting for mergeAfter, also
// under a new placement leader.
func TestRangesMergeAfterUpgrade(t *testing.T) {
	scaleRanges(t)
	bubble(t, func(t *testing.T) {
		var fixedSize atomic.Uint64
		fixedSize.Store(24 << 10)
		c := New(t, Options{Nodes: 3, Replicas: 3, Splits: -1, Configure: func(_ int, cfg *node.Config) {
			cfg.Balance.SplitBytes = fixedSize.Load()
		}})
		c.fillKiB(100)
		between := func(least, most int) func() error {
			return func() error {
				if ranges, _ := c.userRanges(); ranges < least || ranges > most {
					return fmt.Errorf("there are %d ranges", ranges)
				}
				return nil
			}
		}
		c.Eventually(time.Minute, "the range splits", between(5, 100))
		fixedSize.Store(0)
		c.unfinishUpgrade()
		c.Transfer(ids.PlacementRange, c.Sequencer()%3+1)
		c.Eventually(time.Minute, "the ranges merge", between(1, 1))
	})
}
