package sim

import (
	"errors"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
)

// TestOneBrokenLink: only the placement leader cannot reach a node. The node reports that it has no
// sequencer. It is not replaced while other nodes reach it.
func TestOneBrokenLink(t *testing.T) {
	seeds(t, func(t *testing.T, seed uint64) {
		c := New(t, Options{Seed: seed, Nodes: 4, NoRelay: AllNodes, Configure: func(_ int, cfg *node.Config) { cfg.Balance.RepairAfter = 10 * time.Second }})
		time.Sleep(10 * time.Second)
		s := c.Sequencer()
		lost, third := s%4+1, (s+1)%4+1
		c.Cut(s, lost)
		c.Cut(lost, s)
		took := c.Eventually(10*time.Second, "others know who has no sequencer", func() error {
			for _, m := range c.Node(third).Process().Gossip() {
				if without := m.Node == c.Node(lost).ID(); without == m.Session || !m.Alive {
					return errors.New("not yet")
				}
			}
			return nil
		})
		t.Logf("known after %v", took)
		time.Sleep(40 * time.Second)
		if now := c.Sequencer(); now != s {
			t.Fatalf("the sequencer moved from node %d to %d: this run shows nothing", s, now)
		}
		if n, err := c.Replicas(s, lost); err != nil || n == 0 {
			t.Errorf("node %d, which lives, has %d replicas left: %v", lost, n, err)
		}
		c.Isolate(lost)
		took = c.Eventually(time.Minute, "nothing left on the isolated node", func() error {
			n, err := c.Replicas(s, lost)
			if err == nil && n > 0 {
				err = errors.New("it has replicas")
			}
			return err
		})
		t.Logf("repaired after %v", took)
	})
}
