package sim

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/threshold"
)

// TestSmallNodeGetsSmallerShare: one of five nodes cannot serve its share of an even load. It sheds replicas, and they do
// not come back when the load pauses and the placement leader changes.
func TestSmallNodeGetsSmallerShare(t *testing.T) {
	const nodes, small, ranges, cpusPerReplica = 5, 5, 20, 0.02
	threshold.Set("balancer.capacityMin", 1)
	threshold.Set("balancer.hotSeconds", 25)
	t.Cleanup(threshold.Reset)
	bubble(t, func(t *testing.T) {
		var (
			started atomic.Pointer[Cluster]
			busy    atomic.Bool
		)
		holds := func(i int) int {
			if p := started.Load().Node(i).Process(); p != nil {
				return len(p.Statuses())
			}
			return 0
		}
		c := New(t, Options{Nodes: nodes, Splits: ranges - 1, Policy: node.LeadersSpread, Configure: func(i int, cfg *node.Config) {
			cfg.CPUs = func() (used, cpus float64) {
				if cpus = 2; i == small {
					cpus = 0.25
				}
				if busy.Load() {
					used = cpusPerReplica * float64(holds(i)+2*leads(started.Load(), i))
				}
				return min(used, cpus), cpus
			}
		}})
		started.Store(c)
		time.Sleep(30 * time.Second)
		before := holds(small)
		busy.Store(true)
		c.Eventually(5*time.Minute, "relief of the small node", func() error {
			for r := range ranges {
				c.put(1, Key((2*r+1)*Keys/(2*ranges)))
			}
			time.Sleep(200 * time.Millisecond)
			if holds(small) > before*2/3 {
				return fmt.Errorf("it has %d of its %d replicas", holds(small), before)
			}
			return nil
		})
		busy.Store(false)
		time.Sleep(10 * time.Second)

		home := c.Node(c.Sequencer())
		home.Kill()
		time.Sleep(10 * time.Second)
		home.Restart()
		time.Sleep(time.Minute)
		if holds(small) > before*2/3 {
			t.Errorf("under a new placement leader, the small node has %d of its %d replicas again", holds(small), before)
		}
	})
}
