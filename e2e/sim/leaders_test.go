package sim

import (
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
)

// TestBusyNodeGivesLeadersAway: one node cannot do the work of all leaders for a while. The leaders are
// spread over the nodes, stay so after a restart of the placement leader, and come back when the load has
// fallen.
func TestBusyNodeGivesLeadersAway(t *testing.T) {
	const ranges = 32 // with the system space
	bubble(t, func(t *testing.T) {
		var (
			started atomic.Pointer[Cluster]
			busy    atomic.Bool
		)
		c := New(t, Options{Seed: 1, Splits: ranges - 2, Configure: func(i int, cfg *node.Config) {
			cfg.CPUs = func() (used, cpus float64) {
				if c := started.Load(); c != nil && busy.Load() {
					return min(0.1+2*float64(leads(c, i))/ranges, 1), 1
				}
				return 0.05, 1
			}
		}})
		started.Store(c)
		gathered := func() error {
			home := c.Node(c.Sequencer())
			if n := leads(c, home.index); n < ranges {
				return fmt.Errorf("node %d leads %d of %d ranges", home.index, n, ranges)
			}
			return nil
		}
		spread := func() error {
			for i := 1; i <= 3; i++ {
				if n := leads(c, i); n < ranges/4 {
					return fmt.Errorf("node %d leads only %d ranges", i, n)
				}
			}
			return nil
		}
		c.Eventually(time.Minute, "leaders are gathered at the start", gathered)
		busy.Store(true)
		c.Eventually(time.Minute, "a busy node gives leaders away", spread)

		home := c.Node(c.Sequencer())
		home.Kill()
		time.Sleep(10 * time.Second)
		home.Restart()
		c.Eventually(time.Minute, "leaders are spread again after a failure of the placement leader", spread)
		for range 120 {
			time.Sleep(time.Second)
			if err := spread(); err != nil {
				t.Fatalf("the new placement leader does not know that leaders are spread: %v", err)
			}
		}

		busy.Store(false)
		time.Sleep(time.Minute)
		if err := spread(); err != nil {
			t.Errorf("a minute without load is enough to gather leaders: %v", err)
		}
		c.Eventually(10*time.Minute, "leaders are gathered when the load has fallen", gathered)
	})
}

// TestSaturatedSequencerIsRelieved: a node that the sequencer saturates gives up even its share of the leaders, and no
// leader moves afterwards. The relief follows the sequencer to another node.
func TestSaturatedSequencerIsRelieved(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var saturated atomic.Int64
		c := New(t, Options{Seed: 1, Nodes: 4, Splits: 11, Configure: func(i int, cfg *node.Config) {
			cfg.CPUs = func() (used, cpus float64) {
				if saturated.Load() == int64(i) {
					return 1, 1
				}
				return 0.5, 1
			}
		}})
		leaders := func() (all []int) {
			for r := range c.opt.Splits + 1 {
				all = append(all, c.Leader(RangeID(r)))
			}
			return all
		}
		relieved := func() error {
			home, all := c.Sequencer(), leaders()
			saturated.Store(int64(home))
			for i := 1; i <= 4; i++ {
				if slices.Contains(all, i) == (i == home) {
					return fmt.Errorf("the sequencer is on node %d, and the leaders are on %v", home, all)
				}
			}
			return nil
		}
		c.Eventually(2*time.Minute, "all nodes but the sequencer's lead ranges", relieved)
		time.Sleep(30 * time.Second)
		before := leaders()
		for range 60 {
			if time.Sleep(time.Second); !slices.Equal(leaders(), before) {
				t.Fatalf("leaders moved from %v to %v", before, leaders())
			}
		}
		home := c.Node(c.Sequencer())
		home.Kill()
		time.Sleep(10 * time.Second)
		home.Restart()
		c.Eventually(2*time.Minute, "the same holds after a failover", relieved)
	})
}
