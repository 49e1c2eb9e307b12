package sim

import (
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
)

// TestIdleLeaderCountsLeasedKeys: the leader of a range that gets no requests still learns the size of its leased keys.
// Until then a large range is reported as unmeasured, and the balancer changes no layout.
func TestIdleLeaderCountsLeasedKeys(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Nodes: 3, Replicas: 3, Splits: -1, Policy: node.LeadersGathered})
		time.Sleep(10 * time.Second)
		home := c.Sequencer()
		for splits := 1; splits <= 8; splits++ { // a single new leader may take a turn by chance
			c.must(c.Split(home, Key(splits*Keys/9)))
			time.Sleep(time.Second) // before any background work visits the new range

			led := 0
			for _, s := range c.Node(home).Process().Statuses() {
				if c.Leader(s.Descriptor.ID) != home {
					continue
				}
				led++
				if s.LeasedBytes < 0 {
					t.Errorf("the leader of %v has not counted its leased keys", s.Descriptor)
				}
			}
			if led != splits+2 {
				t.Fatalf("after %d splits, the sequencer's node leads %d ranges, want all, including the lease range", splits, led)
			}
		}
	})
}
