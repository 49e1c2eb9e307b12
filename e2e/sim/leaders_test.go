package sim

import (
	"fmt"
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
			cfg.Balance.MergeAfter = 5 * time.Minute // also the time without load after which leaders are colocated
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
