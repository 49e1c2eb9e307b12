package sim

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// leads returns the number of ranges that a node leads.
func leads(c *Cluster, i int) (n int) {
	if p := c.Node(i).Process(); p != nil {
		for _, s := range p.Statuses() {
			if s.Leader == c.Node(i).id {
				n++
			}
		}
	}
	return n
}

func (c *Cluster) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

// TestDrainOfIdleRanges: an operator drains a node that leads ranges which were not used for minutes. Other
// nodes take over the leadership.
func TestDrainOfIdleRanges(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Seed: 1, Policy: node.LeadersSpread})
		time.Sleep(3 * time.Minute)
		for i := 1; i <= 3; i++ {
			if leads(c, i) == 0 {
				continue
			}
			c.SetState(1, i, pontoonpb.NodeState_NODE_DRAINING)
			c.Eventually(time.Minute, "a drained node leads nothing", func() error {
				if n := leads(c, i); n > 0 {
					return fmt.Errorf("node %d leads %d ranges", i, n)
				}
				return nil
			})
			c.SetState(1, i, pontoonpb.NodeState_NODE_UP)
		}
	})
}

// TestLeaderPolicySetting: the nodes were started with gathered leaders, and an operator has them spread. The
// leaders stay where placement puts them.
func TestLeaderPolicySetting(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Seed: 1})
		time.Sleep(20 * time.Second)
		c.must(c.Node(1).Process().PutSetting(context.Background(), "balance", []byte(`{"leaderPolicy": 1}`)))
		time.Sleep(time.Minute)
		last, moves := map[ids.RangeID]int{}, 0
		for range 120 {
			time.Sleep(time.Second)
			for r := range c.opt.Splits + 1 {
				now := c.Leader(RangeID(r))
				if was := last[RangeID(r)]; was != 0 && was != now {
					moves++
				}
				last[RangeID(r)] = now
			}
		}
		if moves > 0 {
			t.Errorf("leaderships move to and fro: %d times in two minutes", moves)
		}
		for i := 1; i <= 3; i++ {
			if leads(c, i) == 0 {
				t.Errorf("node %d leads nothing", i)
			}
		}
	})
}

// TestLeaderPolicySettingAfterRestart: leaders are set to be spread, and all nodes restart. The nodes must
// not gather them meanwhile, although their flags say so.
func TestLeaderPolicySettingAfterRestart(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Seed: 1, Splits: 20})
		c.must(c.Node(1).Process().PutSetting(context.Background(), "balance", []byte(`{"leaderPolicy": 1}`)))
		time.Sleep(time.Minute)
		for i := 1; i <= 3; i++ {
			c.must(c.Node(i).Stop())
		}
		for i := 1; i <= 3; i++ {
			c.Node(i).Restart()
		}
		last, moves := map[ids.RangeID]int{}, 0
		for range 50 { // until placement has listened for long enough to spread them
			time.Sleep(100 * time.Millisecond)
			for r := range c.opt.Splits + 1 {
				was, now := last[RangeID(r)], c.Leader(RangeID(r))
				if was != 0 && now != 0 && was != now {
					moves++
				}
				last[RangeID(r)] = now
			}
		}
		if moves > c.opt.Splits/2 {
			t.Errorf("%d leaderships have moved", moves)
		}
	})
}
