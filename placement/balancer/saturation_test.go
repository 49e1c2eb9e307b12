package balancer

import (
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestSaturationWithIdleCPUs runs a Chooser for ten minutes on three nodes that use 8 of their 64 CPUs.
func TestSaturationWithIdleCPUs(t *testing.T) {
	const ms = time.Millisecond
	for _, tc := range []struct {
		name         string
		home, others Node
		load         float64
		lasts        time.Duration // of the home's waits
		spreads      bool
	}{
		{"run queue", Node{QueueWait: 5 * ms}, Node{QueueWait: ms / 10}, 50_000, time.Hour, true},
		{"log writer", Node{SyncLatency: 30 * ms}, Node{SyncLatency: 2 * ms}, 50_000, time.Hour, true},
		{"one stall", Node{QueueWait: 500 * ms}, Node{QueueWait: ms / 10}, 50_000, 2 * time.Second, false},
		{"no load", Node{QueueWait: 5 * ms}, Node{QueueWait: ms / 10}, 10, time.Hour, false},
		{"all wait", Node{QueueWait: 5 * ms}, Node{QueueWait: 3 * ms}, 50_000, time.Hour, false},
		{"shared disk", Node{SyncLatency: 30 * ms}, Node{SyncLatency: 25 * ms}, 50_000, time.Hour, false},
		{"shared machine", Node{QueueWait: 5 * ms}, Node{QueueWait: ms / 10, MachineBusy: 0.95}, 50_000, time.Hour, false},
		{"earlier release", Node{QueueWait: 5 * ms}, Node{}, 50_000, time.Hour, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			c := &Cluster{
				Settings: Settings{Home: 1, Automatic: true, MergeAfter: gatherAfter}, Nodes: []Node{tc.home, tc.others, tc.others},
				Ranges: []Range{{Writes: tc.load}},
			}
			for i := range c.Nodes {
				n := &c.Nodes[i]
				n.ID, n.Live, n.CPUs, n.UsedCPUs = ids.NodeID(i+1), true, 64, 8
			}
			var h Chooser
			run := func(d time.Duration) (changes int) {
				for end := c.Now + d; c.Now < end; c.Now += time.Second {
					if c.Now > tc.lasts || c.Settings.LeaderPolicy == LeadersSpread {
						c.Nodes[0].QueueWait, c.Nodes[0].SyncLatency = 0, 0
					}
					if policy, _ := h.Choose(c); policy != c.Settings.LeaderPolicy {
						c.Settings.LeaderPolicy, c.Settings.SpreadLoad = policy, h.Load()
						changes++
					}
				}
				return changes
			}
			if got := run(10 * time.Minute); got != b2i(tc.spreads) {
				t.Fatalf("the policy changed %d times under a constant load", got)
			}
			c.Ranges[0].Writes /= 3
			if run(10 * time.Minute); c.Settings.LeaderPolicy != LeadersGathered {
				t.Error("leaders stay spread after the load has fallen")
			}
		})
	}
}
