package sim

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/threshold"
)

// TestVoterMissedSplit: a minority is down during a split, and returns when as many other nodes have failed.
// It catches up on the parent range by snapshot, so it has no replica of the new range, and no leader is left
// to send one. A majority is up, so the range must serve.
//
//longtest:quick
func TestVoterMissedSplit(t *testing.T) {
	for _, nodes := range []int{3, 5} {
		t.Run(fmt.Sprint(nodes), func(t *testing.T) {
			seeds(t, func(t *testing.T, seed uint64) { voterMissedSplit(t, seed, nodes) })
		})
	}
}

func voterMissedSplit(t *testing.T, seed uint64, nodes int) {
	catchUpBySnapshot(t)
	c := New(t, Options{Seed: seed, Nodes: nodes, Replicas: nodes, Splits: -1, Configure: func(_ int, cfg *node.Config) {
		cfg.Balance.Paused = map[string]bool{"merge": true}
	}})
	left, right, minority := Key(0), Key(Keys-1), nodes/2
	survivor := minority + 1
	mustPut(t, c, survivor, right, "before the split")
	for i := 1; i <= minority; i++ {
		c.PowerOff(i)
	}
	c.Eventually(ProgressWithin, "split", func() error { return c.Split(survivor, Key(Keys/2)) })
	mustPut(t, c, survivor, right, "after the split")
	for range 50 { // until the split is truncated from the parent's log
		mustPut(t, c, survivor, left, strings.Repeat("x", 1<<10))
		time.Sleep(100 * time.Millisecond)
	}
	for i := survivor + 1; i <= nodes; i++ {
		c.PowerOff(i)
	}
	time.Sleep(silence) // a leader on the survivor steps down
	for i := 1; i <= minority; i++ {
		c.Restart(i)
	}
	mustPut(t, c, survivor, left, "the parent serves")
	c.Eventually(ProgressWithin, "the new range serves", func() error {
		v, err := get(c, survivor, right)
		if err == nil && v != "after the split" {
			t.Fatalf("read %q", v)
		}
		return err
	})
	mustPut(t, c, survivor, right, "with the new voters")
	c.PowerOff(survivor)
	c.Heal()
	for i := 1; i <= nodes; i++ {
		c.Eventually(ProgressWithin, "the last write survives", func() error {
			v, err := get(c, i, right)
			if err == nil && v != "with the new voters" {
				t.Fatalf("node %d read %q", i, v)
			}
			return err
		})
	}
}

// catchUpBySnapshot keeps no log for nodes that are down, however little they miss.
func catchUpBySnapshot(t *testing.T) {
	threshold.Set("raftlog.missedPercent", 0)
	t.Cleanup(threshold.Reset)
}
