package multiraft

import (
	"fmt"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/multiraft/internal/quiesce"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
)

func count(c prometheus.Metric) float64 {
	var m dto.Metric
	if err := c.Write(&m); err != nil {
		panic(err)
	}
	if m.Counter != nil {
		return m.Counter.GetValue()
	}
	return m.Gauge.GetValue()
}

func TestElectsAndReplicates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 20, simnet.Options{Seed: 1, Delay: time.Millisecond})
		defer c.close()
		c.eventually(time.Second, "leaders at once, by Campaign", c.allLed)
		for i := range 100 {
			for _, r := range c.ranges {
				c.propose(r, fmt.Sprintf("%d-%d", r, i))
			}
		}
		c.eventually(time.Second, "everybody applied everything", c.converged)
		c.verify()
		for _, r := range c.ranges {
			if got := len(c.oracle.acked[r]); got < 100 {
				t.Errorf("range %d: %d acknowledged of 100", r, got)
			}
		}
	})
}

func TestSingleReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 3, simnet.Options{Seed: 1})
		defer c.close()
		c.eventually(time.Second, "leaders", c.allLed)
		c.propose(c.ranges[0], "x")
		c.eventually(time.Second, "applied", c.converged)
		c.eventually(2*time.Second, "asleep", func() bool { return c.asleep() == 3 })
		c.propose(c.ranges[0], "y")
		c.eventually(time.Second, "applied", func() bool { return c.converged() && c.acked(c.ranges[0], "y") })
		c.verify()
	})
}

// asleep counts the sleeping replicas.
func (c *cluster) asleep() (n int) {
	for _, node := range c.nodes {
		if node.dead.Load() {
			continue
		}
		for _, r := range c.ranges {
			if node.host.Group(r).Status().Asleep {
				n++
			}
		}
	}
	return n
}

// TestCrashes kills nodes at random moments under load. In the end, all nodes must have the same data, with
// every acknowledged entry.
func TestCrashes(t *testing.T) {
	seeds := []int64{1, 2, 3, int64(longtest.NextSeed(t))}
	if testing.Short() || !longtest.Enabled() {
		seeds = seeds[:1]
	}
	for _, seed := range seeds {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { crashes(t, seed) })
		})
	}
}

func crashes(t *testing.T, seed int64) {
	c := newCluster(t, 3, 12, simnet.Options{Seed: seed, Delay: 200 * time.Microsecond, Jitter: 2 * time.Millisecond, DropRaft: 0.01})
	defer c.close()
	serial := 0
	load := func(d time.Duration) {
		for end := time.Now().Add(d); time.Now().Before(end); {
			for range 5 {
				serial++
				c.propose(c.ranges[c.random.IntN(len(c.ranges))], fmt.Sprintf("%d", serial))
			}
			time.Sleep(time.Duration(c.random.IntN(12000)) * time.Microsecond)
		}
	}
	load(500 * time.Millisecond)
	rounds := 12
	if testing.Short() || !longtest.Enabled() {
		rounds = 5
	}
	for range rounds {
		victim := c.nodes[c.random.IntN(3)]
		victim.crash()
		load(time.Duration(c.random.IntN(2500)) * time.Millisecond)
		victim.restart()
		load(time.Duration(c.random.IntN(1500)) * time.Millisecond)
		if c.random.IntN(3) == 0 { // a node that is cut off for a while
			id := c.nodes[c.random.IntN(3)].id
			c.net.Isolate(id)
			load(time.Duration(c.random.IntN(2500)) * time.Millisecond)
			c.net.Reconnect(id)
		}
	}
	c.net.HealAll()
	c.net.SetDropRaft(0)
	c.eventually(15*time.Second, "leaders", c.allLed)
	c.eventually(15*time.Second, "everybody applied everything", c.converged)
	c.verify()
	if n := c.applied.Load(); n < 1000 {
		t.Errorf("only %d entries were applied", n)
	}
	t.Logf("%d entries applied, %d proposed", c.applied.Load(), serial)
}

// TestSleeps lets many groups fall asleep, checks that they cost nothing, and then stops one of their nodes.
func TestSleeps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ranges := 2000
		if testing.Short() || !longtest.Enabled() {
			ranges = 200
		}
		c := newCluster(t, 3, ranges, simnet.Options{Seed: 1, Delay: time.Millisecond})
		defer c.close()
		c.eventually(5*time.Second, "leaders", c.allLed)
		c.eventually(10*time.Second, "asleep", func() bool { return c.asleep() == 3*ranges })
		turns := func(h *Host) float64 { return count(h.metrics.turns) }
		sent := func(h *Host) float64 { return count(h.metrics.sentMessages) }
		t0, s0 := c.sum(turns), c.sum(sent)
		time.Sleep(time.Minute)
		synctest.Wait()
		if t1, s1 := c.sum(turns), c.sum(sent); t1 != t0 || s1 != s0 {
			t.Errorf("asleep for a minute: %v turns, %v messages", t1-t0, s1-s0)
		}
		// A put wakes only its own group.
		r := c.ranges[7]
		c.propose(r, "x")
		c.eventually(time.Second, "applied everywhere", func() bool { return c.acked(r, "x") && c.converged() })
		if got := c.asleep(); got < 3*(ranges-1) {
			t.Errorf("a put woke %d replicas", 3*ranges-got)
		}
		c.eventually(5*time.Second, "asleep again", func() bool { return c.asleep() == 3*ranges })

		victim := c.nodes[1]
		victim.crash()
		start := time.Now()
		c.eventually(3*time.Second, "new leaders for all that the dead node led", c.allLed)
		t.Logf("all led again after %v", time.Since(start))
		victim.restart()
		c.eventually(10*time.Second, "asleep with the node back", func() bool { return c.asleep() == 3*ranges })
		c.verify()
	})
}

// TestQuickRestart restarts the node of sleeping leaders before any other node notices.
func TestQuickRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 30, simnet.Options{Seed: 1, Delay: time.Millisecond})
		defer c.close()
		c.eventually(5*time.Second, "leaders", c.allLed)
		c.eventually(10*time.Second, "asleep", func() bool { return c.asleep() == 90 })
		c.nodes[2].crash()
		time.Sleep(50 * time.Millisecond)
		c.nodes[2].restart()
		c.eventually(1500*time.Millisecond, "leaders, though nobody was missed", c.allLed)
	})
}

// TestDeafLeader cuts the connections from a sleeping leader's node to the others. They hear nothing and
// replace the leader. The leader still hears them.
func TestDeafLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1, simnet.Options{Seed: 1, Delay: time.Millisecond})
		defer c.close()
		r := c.ranges[0]
		c.eventually(5*time.Second, "a leader", c.allLed)
		c.eventually(10*time.Second, "asleep", func() bool { return c.asleep() == 3 })
		old := c.leader(r)
		for _, n := range c.nodes {
			if n != old {
				c.net.Cut(old.id, n.id)
			}
		}
		c.eventually(6*time.Second, "a new leader", func() bool { return c.leader(r) != old })
		c.net.HealAll()
		c.propose(r, "x")
		c.eventually(5*time.Second, "all agree", c.converged)
		c.verify()
	})
}

// TestFalseSuspicion: one follower believes that the leader's node is dead. It must not depose a live leader.
func TestFalseSuspicion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 30, simnet.Options{Seed: 1, Delay: time.Millisecond})
		defer c.close()
		c.eventually(5*time.Second, "leaders", c.allLed)
		c.eventually(10*time.Second, "asleep", func() bool { return c.asleep() == 90 })
		before := make(map[ids.RangeID]Status)
		for _, r := range c.ranges {
			before[r] = c.leader(r).host.Group(r).Status()
		}
		c.nodes[0].host.WakeNode(2)
		c.nodes[0].host.WakeNode(3)
		time.Sleep(3 * time.Second)
		c.eventually(10*time.Second, "asleep", func() bool { return c.asleep() == 90 })
		for _, r := range c.ranges {
			if s := c.leader(r).host.Group(r).Status(); s.Term != before[r].Term {
				t.Errorf("range %d: term %d became %d", r, before[r].Term, s.Term)
			}
		}
	})
}

func TestTransferLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 5, simnet.Options{Seed: 1, Delay: time.Millisecond})
		defer c.close()
		c.eventually(5*time.Second, "leaders", c.allLed)
		for _, r := range c.ranges {
			c.leader(r).host.Group(r).TransferLeader(2)
		}
		c.eventually(500*time.Millisecond, "node 2 leads all", func() bool {
			for _, r := range c.ranges {
				if c.leader(r) != c.nodes[1] {
					return false
				}
			}
			return true
		})
	})
}

func TestRemove(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 2, simnet.Options{Seed: 1, Delay: time.Millisecond})
		defer c.close()
		c.eventually(5*time.Second, "leaders", c.allLed)
		r := c.ranges[0]
		h := c.nodes[0].host
		for i := range 50 {
			c.propose(r, fmt.Sprint(i))
		}
		if err := h.Remove(r); err != nil {
			t.Fatal(err)
		}
		if err := h.Remove(r); err == nil || h.Group(r) != nil {
			t.Error("it is still there")
		}
		time.Sleep(3 * time.Second) // messages for the replica do not create it again
		if h.Group(r) != nil || count(h.metrics.droppedUnknown) == 0 {
			t.Error("messages for a replica that is not there must be dropped and counted")
		}
		c.nodes[0].machines[r].node.dead.Store(false)
	})
}

// TestRemoveWhileClosing removes a replica and its data while the host closes. If Remove succeeds, the
// replica must have stopped. Otherwise Remove must return an error. A replica that writes after its removal
// would leave data that cannot be read at the next start.
func TestRemoveWhileClosing(t *testing.T) {
	for _, before := range []bool{false, true} {
		t.Run(fmt.Sprintf("begun before=%v", before), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, 1, 1, simnet.Options{Seed: 1})
				defer c.net.Close()
				c.eventually(5*time.Second, "a leader", c.allLed)
				r, n := c.ranges[0], c.nodes[0]
				release := make(chan struct{})
				go n.inspect(r, func(g *Group, _ *machine) {
					<-release
					_, _ = g.Propose([]byte("late"))
				})
				synctest.Wait()
				remove := func() {
					if err := n.host.Remove(r); err != nil {
						return
					}
					b := n.engine.NewBatch()
					defer b.Close()
					b.RemoveRange(r, 1, c.span(r))
					if err := b.Commit(true); err != nil {
						t.Error(err)
					}
				}
				if before {
					n.host.loops.Go(remove) // as for a snapshot that replaces the replica
					synctest.Wait()
				}
				closed := make(chan struct{})
				go func() {
					defer close(closed)
					if err := n.host.Close(); err != nil {
						t.Error(err)
					}
				}()
				synctest.Wait()
				if !before {
					remove()
				}
				close(release)
				<-closed
				if _, err := n.engine.Ranges(); err != nil {
					t.Errorf("the node does not start again: %v", err)
				}
				if err := n.engine.Close(); err != nil {
					t.Error(err)
				}
			})
		})
	}
}

// TestRemoveWhileReplicasChange removes a replica while its group learns that another replica was removed.
// The host must continue to watch the nodes of other groups. Otherwise a sleeping group would not learn that
// its leader died.
func TestRemoveWhileReplicasChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 2, simnet.Options{Seed: 1, Delay: time.Millisecond})
		defer c.close()
		c.eventually(5*time.Second, "leaders", c.allLed)
		n, r := c.nodes[0], c.ranges[0]
		release, removed := make(chan struct{}), make(chan error, 1)
		go n.inspect(r, func(g *Group, _ *machine) {
			<-release
			d := *g.Descriptor()
			d.Replicas = d.Replicas[:2]
			g.SetDescriptor(&d)
		})
		synctest.Wait()
		go func() { removed <- n.host.Remove(r) }()
		synctest.Wait()
		close(release)
		if err := <-removed; err != nil {
			t.Fatal(err)
		}
		n.host.mu.RLock()
		defer n.host.mu.RUnlock()
		for _, other := range c.nodes[1:] {
			if got := n.host.mu.peers[other.id]; got != 1 {
				t.Errorf("one group has a replica on node %v, %d are counted", other.id, got)
			}
		}
	})
}

// allAlive is a transport that reports every node as alive.
type allAlive struct{ transport.Transport }

func (allAlive) Alive(ids.NodeID) bool { return true }

// TestAddedFallsAsleep adds replicas whose leader sends a sleep notice before Add returns. A sleeping replica
// must get no ticks.
func TestAddedFallsAsleep(t *testing.T) {
	c := newClusterWith(t, 1, 1, simnet.Options{Seed: 1}, func(n *testNode) {
		n.wrap = func(net transport.Transport) transport.Transport { return allAlive{net} }
	})
	defer c.close()
	h := c.nodes[0].host
	notice := encodeMessage((&quiesce.View{Last: 10, Commit: 10}).Notice(2, 1, 5))
	for i := range 100 {
		s := c.initial(c.ranges[0]+1+ids.RangeID(i), 1)
		s.ConfState.Voters = []uint64{1, 2}
		s.Descriptor.Replicas = append(s.Descriptor.Replicas, ids.ReplicaDesc{Node: 2, Replica: 2})
		asleep := make(chan struct{})
		go func() {
			defer close(asleep)
			for here := false; !here; {
				h.mu.RLock() // Add needs this lock once more
				if g := h.mu.groups[s.Descriptor.ID]; g != nil {
					here = true
					g.inbox.addMessage(inMessage{2, notice})
					for g.inbox.raise(evInbox); !g.Status().Asleep; {
						runtime.Gosched()
					}
				}
				h.mu.RUnlock()
			}
		}()
		g, err := h.Add(GroupConfig{State: s, StateMachine: &jointProposer{t: t}})
		if err != nil {
			t.Fatal(err)
		}
		<-asleep
		h.awake.Lock()
		_, ticks := h.awake.groups[g]
		h.awake.Unlock()
		if ticks {
			t.Fatalf("replica %d sleeps, and gets ticks", i)
		}
	}
}
