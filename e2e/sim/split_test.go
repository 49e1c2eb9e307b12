package sim

import (
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
)

// TestSplitCalm: splits without other faults. No request fails, and no revision is skipped.
func TestSplitCalm(t *testing.T) {
	longtest.Skip(t)
	for name, policy := range map[string]node.LeaderPolicy{"gathered": node.LeadersGathered, "spread": node.LeadersSpread} {
		t.Run(name, func(t *testing.T) {
			seeds(t, func(t *testing.T, seed uint64) {
				c := New(t, Options{Seed: seed, Splits: -1, Policy: policy})
				w := c.StartClients(ClientOptions{})
				for i := 1; i < Keys; i += 2 {
					time.Sleep(100 * time.Millisecond)
					if err := c.Split(1+i%3, Key(i*7%Keys)); err != nil {
						t.Errorf("split at %s: %v", Key(i*7%Keys), err)
					}
				}
				time.Sleep(500 * time.Millisecond)
				t.Log(c.VerifyDense(w))
			})
		})
	}
}

// TestSplitFaults splits at random while nodes die and connections break.
func TestSplitFaults(t *testing.T) {
	seeds(t, func(t *testing.T, seed uint64) {
		c := New(t, Options{Seed: seed, Splits: 1})
		w := c.StartClients(ClientOptions{Compact: true})
		c.Nemesis(*durationFlag, AllFaults|Splits)
		t.Log(c.Verify(w))
	})
}

// TestMoveCalm replaces replicas without other faults. No request fails, and no revision is skipped.
func TestMoveCalm(t *testing.T) {
	longtest.Skip(t)
	seeds(t, func(t *testing.T, seed uint64) {
		c := New(t, Options{Seed: seed, Nodes: 5, Splits: 2, Policy: node.LeadersSpread})
		w := c.StartClients(ClientOptions{})
		for i := range 8 {
			c.Move(1+i%5, Key(i*7%Keys), seed+uint64(i))
		}
		t.Log(c.VerifyDense(w))
	})
}

// TestMoveFaults replaces replicas and splits ranges while nodes die and connections break.
//
//longtest:costly
func TestMoveFaults(t *testing.T) {
	longtest.Skip(t)
	seeds(t, func(t *testing.T, seed uint64) {
		c := New(t, Options{Seed: seed, Nodes: 5, Splits: 1, Policy: node.LeadersSpread})
		w := c.StartClients(ClientOptions{Compact: true})
		c.Nemesis(*durationFlag, AllFaults|Splits|Moves)
		t.Log(c.Verify(w))
	})
}

// TestSplitWithStaleRoute: a node that lacks a range can split it, although the range has moved since the node cached it.
func TestSplitWithStaleRoute(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Seed: 3876475765050334957, Nodes: 4, Splits: -1})
		for range 20 { // meanwhile the range moves from node 1 to the empty node 4
			c.put(1, "a")
			time.Sleep(500 * time.Millisecond)
		}
		c.must(c.Split(1, "b"))
	})
}
