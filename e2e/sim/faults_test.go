package sim

import (
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
)

// TestFaults runs clients under random faults. Verify describes what must hold.
//
//longtest:costly
func TestFaults(t *testing.T) {
	longtest.Skip(t)
	for name, opt := range map[string]Options{
		"gathered":   {},
		"spread":     {Policy: node.LeadersSpread},
		"five nodes": {Nodes: 5, Policy: node.LeadersSpread},
		"lease":      {Proof: node.ProofLease},
		"one node":   {Nodes: 1},
	} {
		t.Run(name, func(t *testing.T) {
			seeds(t, func(t *testing.T, seed uint64) {
				opt := opt
				opt.Seed = seed
				c := New(t, opt)
				w := c.StartClients(ClientOptions{Compact: true})
				c.Nemesis(*durationFlag, AllFaults)
				t.Log(c.Verify(w))
			})
		})
	}
}

// TestFaultsAtAnySize is TestFaults for 1 to 9 nodes, with partial failures too.
func TestFaultsAtAnySize(t *testing.T) {
	longtest.Skip(t)
	seeds(t, func(t *testing.T, seed uint64) {
		c := New(t, anySize(seed))
		w := c.StartClients(ClientOptions{Clients: 6, Think: 30 * time.Millisecond, Compact: true})
		c.Nemesis(*durationFlag, AllFaults|Partial)
		t.Log(c.Verify(w))
	})
}

// TestHotKeys has many clients write and read two keys at once, through elections. So reads and writes of a
// key share exchanges, and conditions meet pending revisions.
func TestHotKeys(t *testing.T) {
	longtest.Skip(t)
	seeds(t, func(t *testing.T, seed uint64) {
		c := New(t, Options{Seed: seed, Splits: 1, Policy: node.LeadersSpread, Sync: 3 * time.Millisecond})
		w := c.StartClients(ClientOptions{Clients: 24, Keys: 2, Think: 10 * time.Millisecond})
		c.Nemesis(*durationFlag/3, Kills|Cuts|Transfers)
		t.Log(c.Verify(w))
	})
}

// TestSessions breaks the connections between the sequencer and single nodes that lead ranges, again and
// again. So sessions end while responses are in flight, and the same process begins new ones in the same epoch.
func TestSessions(t *testing.T) {
	longtest.Skip(t)
	seeds(t, func(t *testing.T, seed uint64) {
		c := New(t, Options{Seed: seed, Policy: node.LeadersSpread})
		for k := range 5 {
			c.Transfer(RangeID(k), k%3+1)
		}
		w := c.StartClients(ClientOptions{})
		for i := range 8 {
			s := c.Sequencer()
			other := (s+i%2)%3 + 1
			if s == 0 || s == other {
				time.Sleep(time.Second)
				continue
			}
			// The directions take turns: requests that do not arrive, then answers that do not.
			from, to := other, s
			if i%4 < 2 {
				from, to = s, other
			}
			c.Cut(from, to)
			time.Sleep(time.Duration(700+200*i) * time.Millisecond)
			c.Mend(from, to)
			time.Sleep(300 * time.Millisecond)
		}
		t.Log(c.Verify(w))
	})
}

// TestBrokenConnections: a put is handed to a connection that then breaks. It is applied at most once.
// The answers of the leaders' node are held back until the connections to it are closed.
func TestBrokenConnections(t *testing.T) {
	longtest.Skip(t)
	seeds(t, func(t *testing.T, seed uint64) {
		c := New(t, Options{Seed: seed})
		w := c.StartClients(ClientOptions{Think: 5 * time.Millisecond})
		for range 6 {
			leader := c.Leader(RangeID(0))
			if leader == 0 {
				time.Sleep(time.Second)
				continue
			}
			for i := 1; i <= c.Size(); i++ {
				if i != leader {
					c.Cut(leader, i)
				}
			}
			time.Sleep(400 * time.Millisecond)
			if leader%2 == 0 {
				time.Sleep(900 * time.Millisecond)
			}
			c.HealNetwork()
			time.Sleep(700 * time.Millisecond)
		}
		t.Log(c.Verify(w))
	})
}

// TestLongAway keeps a node away, twice, until the log that it needs is truncated. Meanwhile history is
// compacted.
//
//longtest:costly
func TestLongAway(t *testing.T) {
	longtest.Skip(t)
	catchUpBySnapshot(t)
	seeds(t, func(t *testing.T, seed uint64) {
		c := New(t, Options{Seed: seed})
		w := c.StartClients(ClientOptions{Compact: true})
		time.Sleep(time.Second)
		for _, i := range []int{3, 2} {
			c.PowerOff(i)
			time.Sleep(12 * time.Second)
			c.Restart(i)
			c.AwaitReady(readyWithin)
			time.Sleep(2 * time.Second)
		}
		t.Log(c.Verify(w))
	})
}
