package sim

import (
	"fmt"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// TestGrowAndShrink: a cluster of one node grows to three and five, and then one node leaves. The clients
// notice nothing.
func TestGrowAndShrink(t *testing.T) {
	seeds(t, func(t *testing.T, seed uint64) {
		c := New(t, Options{Seed: seed, Nodes: 1})
		w := c.StartClients(ClientOptions{})
		c.Join()
		c.Join()
		took := c.Eventually(2*time.Minute, "three of each", func() error { return c.Settled(1, 3) })
		t.Logf("three replicas of each range after %v", took)
		c.Join()
		c.Join()
		took = c.Eventually(3*time.Minute, "five placement replicas", func() error { return c.Settled(1, 3) })
		t.Logf("five nodes after %v", took)
		c.SetState(2, 1, pontoonpb.NodeState_NODE_LEAVING)
		took = c.Eventually(5*time.Minute, "the first node is empty", func() error {
			n, err := c.Replicas(2, 1)
			if n > 0 {
				return fmt.Errorf("it has %d replicas", n)
			}
			return err
		})
		t.Logf("the first node left after %v", took)
		t.Log(c.VerifyDense(w))
	})
}

// TestRepair: a node that is dead for long is replaced. When it returns after all, it does no harm.
func TestRepair(t *testing.T) {
	longtest.Skip(t)
	seeds(t, func(t *testing.T, seed uint64) {
		c := New(t, Options{Seed: seed, Nodes: 4, Configure: func(_ int, cfg *node.Config) { cfg.Balance.RepairAfter = 10 * time.Second }})
		w := c.StartClients(ClientOptions{Think: 40 * time.Millisecond})
		time.Sleep(10 * time.Second)
		c.Kill(4)
		took := c.Eventually(time.Minute, "nothing left on the dead node", func() error {
			n, err := c.Replicas(1, 4)
			if n > 0 {
				return fmt.Errorf("it counts with %d replicas", n)
			}
			return err
		})
		t.Logf("repaired after %v", took)
		c.Restart(4) // it learns that it was replaced, and serves as a node without ranges
		c.AwaitReady(readyWithin)
		t.Log(c.Verify(w))
	})
}
