package multiraft

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/multiraft/internal/quiesce"
	"github.com/pontoon-kv/pontoon/multiraft/internal/raftlog"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.etcd.io/raft/v3/raftpb"
)

// sleepyTest is a cluster of three nodes whose groups all sleep at the start. Node 1 leads them.
type sleepyTest struct {
	*cluster
	r    ids.RangeID // the first range
	drop atomic.Pointer[dropRule]
}

func runSleepy(t *testing.T, ranges int, f func(t *testing.T, c *sleepyTest)) {
	synctest.Test(t, func(t *testing.T) {
		c := &sleepyTest{}
		c.cluster = newClusterWith(t, 3, ranges, simnet.Options{Seed: 1, Delay: time.Millisecond}, func(n *testNode) {
			n.wrap = func(net transport.Transport) transport.Transport {
				return lossy{net, n.id, &c.drop}
			}
		})
		defer c.close()
		c.r = c.ranges[0]
		c.awaitSleep(10 * time.Second)
		for _, r := range c.ranges {
			c.leader(r).host.Group(r).TransferLeader(1)
		}
		c.eventually(5*time.Second, "node 1 leads", func() bool { return c.nodes[0].inRole(Leader) == ranges })
		c.awaitSleep(time.Second)
		time.Sleep(time.Second)
		f(t, c)
	})
}

// awaitSleep waits until all replicas on running nodes have applied the whole log, and sleep.
func (c *sleepyTest) awaitSleep(within time.Duration) {
	c.t.Helper()
	running := int(c.sum(func(*Host) float64 { return 1 }))
	c.eventually(within, "all replicas sleep", func() bool {
		return c.allLed() && c.converged() && c.asleep() == running*len(c.ranges)
	})
}

// intercept passes all Raft messages, but no notes, to a rule that may drop them. Calls do not overlap.
func (c *sleepyTest) intercept(drop func(from, to ids.NodeID, m *raftpb.Message) bool) {
	var mu sync.Mutex
	rule := dropRule(func(from, to ids.NodeID, payload []byte) bool {
		mu.Lock()
		defer mu.Unlock()
		m, err := decodeMessage(payload)
		return err == nil && drop(from, to, m)
	})
	c.drop.Store(&rule)
}

func (c *sleepyTest) sent() float64 {
	synctest.Wait()
	return c.sum(func(h *Host) float64 { return count(h.metrics.sentMessages) })
}

func (c *sleepyTest) status(node int) Status {
	synctest.Wait()
	return c.nodes[node-1].host.Group(c.r).Status()
}

// awaitTick returns shortly after the node's next tick.
func (n *testNode) awaitTick() {
	step := n.host.cfg.HeartbeatInterval / 20
	for now := n.host.ticks.Load(); n.host.ticks.Load() == now; {
		time.Sleep(step)
	}
	time.Sleep(step)
}

func (c *sleepyTest) proposeToAll(data string) {
	for _, r := range c.ranges {
		c.propose(r, data)
	}
}

func (c *sleepyTest) wantLeader(term uint64) {
	c.t.Helper()
	if s := c.status(1); s.Role != Leader || s.Term != term {
		c.t.Errorf("the leader of term %d was deposed: %+v", term, s)
	}
}

// TestWriteCostsSixMessages writes at every phase of the ticker, and much longer than an election timeout.
func TestWriteCostsSixMessages(t *testing.T) {
	runSleepy(t, 1, func(t *testing.T, c *sleepyTest) {
		const writes = 200
		truncations := func() float64 { return c.sum(func(h *Host) float64 { return count(h.metrics.truncations) }) }
		term, truncated := c.status(1).Term, truncations()
		for i := range writes {
			before := c.sent()
			c.propose(c.r, fmt.Sprint(i))
			time.Sleep(time.Second + 530*time.Microsecond)
			if sent := c.sent() - before; sent != 6 || !c.converged() || c.asleep() != 3 {
				t.Fatalf("write %d took %v messages, and %d replicas sleep", i, sent, c.asleep())
			}
		}
		if n := (truncations() - truncated) / 3; n < writes/raftlog.IdleEntries-1 || n > writes/raftlog.IdleEntries+1 {
			t.Errorf("%v truncations per replica for %d writes, want one per %d", n, writes, raftlog.IdleEntries)
		}
		c.wantLeader(term)
	})
}

// TestLocalWorkCostsNoMessages wakes the replicas for work that needs no other replica. Neither an election timer
// nor CheckQuorum may add up those ticks.
func TestLocalWorkCostsNoMessages(t *testing.T) {
	runSleepy(t, 1, func(t *testing.T, c *sleepyTest) {
		term, before := c.status(1).Term, c.sent()
		for range 100 {
			for _, n := range c.nodes {
				n.inspect(c.r, func(g *Group, _ *machine) { g.wake() })
			}
			time.Sleep(150 * time.Millisecond)
		}
		if sent := c.sent() - before; sent != 0 || c.asleep() != 3 {
			t.Errorf("%v messages, and %d replicas sleep", sent, c.asleep())
		}
		c.wantLeader(term)
	})
}

// TestLateAnswersAddFewHeartbeats delays acknowledgements by more than two ticks.
func TestLateAnswersAddFewHeartbeats(t *testing.T) {
	const ranges = 200
	runSleepy(t, ranges, func(t *testing.T, c *sleepyTest) {
		c.net.SetDelay(2, 1, 220*time.Millisecond, 0)
		c.net.SetDelay(3, 1, 220*time.Millisecond, 0)
		c.nodes[0].awaitTick()
		before := c.sent()
		c.proposeToAll("x")
		time.Sleep(3 * time.Second)
		// An extra heartbeat has a response, and causes at most one more append, its response, and a notice.
		if sent := c.sent() - before; sent > 6*ranges+5*quiesce.ExtraMax {
			t.Errorf("%v messages for %d writes", sent, ranges)
		}
		c.awaitSleep(0)
	})
}

// TestMissedNotice loses the notices, which carry the commit index. The followers must ask for it before their
// election timeout, or their reads and feeds would lag.
func TestMissedNotice(t *testing.T) {
	runSleepy(t, 1, func(t *testing.T, c *sleepyTest) {
		term, lost := c.status(1).Term, 0
		c.intercept(func(_, _ ids.NodeID, m *raftpb.Message) bool {
			if quiesce.IsNotice(m) {
				lost++
			}
			return quiesce.IsNotice(m) && lost <= 2
		})
		c.propose(c.r, "x")
		time.Sleep(200 * time.Millisecond)
		if !c.status(1).Asleep || c.converged() {
			t.Fatal("the leader should sleep while its followers lag")
		}
		c.awaitSleep(600 * time.Millisecond)
		c.wantLeader(term)
	})
}

// TestSleepsWithDeadMember covers both the leader's and a follower's node.
func TestSleepsWithDeadMember(t *testing.T) {
	for _, victim := range []int{0, 2} {
		runSleepy(t, 20, func(t *testing.T, c *sleepyTest) {
			c.nodes[victim].crash()
			time.Sleep(2 * time.Second)
			c.proposeToAll("x")
			c.eventually(100*time.Millisecond, "a commit", func() bool { return c.acked(c.r, "x") })
			c.awaitSleep(500 * time.Millisecond)
			before := c.sent()
			time.Sleep(time.Minute)
			if s := c.leader(c.r).host.Group(c.r).Status(); c.sent() != before || !s.Incomplete {
				t.Errorf("%v messages in an idle minute; leader: %+v", c.sent()-before, s)
			}
			c.nodes[victim].restart()
			c.awaitSleep(2 * time.Second)
			c.nodes[victim].inspect(c.r, func(_ *Group, m *machine) {
				if m.restored > 0 {
					t.Error("a replica that lacked one write got a snapshot")
				}
			})
			c.verify()
		})
	}
}

// hidden is the transport of a node that takes node 3 for dead while hide is set.
type hidden struct {
	transport.Transport
	hide *atomic.Bool
}

func (h hidden) Alive(n ids.NodeID) bool { return h.Transport.Alive(n) && (n != 3 || !h.hide.Load()) }

// TestReturningNodeCatchesUp: only the leaders' node misses node 3, whose replicas sleep on and never ask. That is
// also the situation of a new learner, which does not exist until its leader sends a snapshot.
func TestReturningNodeCatchesUp(t *testing.T) {
	const ranges, tick = 100, 4 * time.Millisecond
	synctest.Test(t, func(t *testing.T) {
		var hide atomic.Bool
		c := &sleepyTest{}
		c.cluster = newClusterWith(t, 3, ranges, simnet.Options{Seed: 1, Delay: tick / 100}, func(n *testNode) {
			n.adjust = func(cfg *Config) { cfg.HeartbeatInterval, cfg.ElectionTimeout = tick, 10*tick }
			n.wrap = func(net transport.Transport) transport.Transport { return hidden{lossy{net, n.id, &c.drop}, &hide} }
		})
		defer c.close()
		c.awaitSleep(5 * time.Second)
		for _, r := range c.ranges {
			c.leader(r).host.Group(r).TransferLeader(1)
		}
		c.eventually(time.Second, "node 1 leads", func() bool { return c.nodes[0].inRole(Leader) == ranges })
		c.awaitSleep(time.Second)
		hide.Store(true)
		c.intercept(func(_, to ids.NodeID, _ *raftpb.Message) bool { return to == 3 })
		c.proposeToAll("x")
		time.Sleep(time.Second)
		if c.asleep() != 3*ranges || c.converged() {
			t.Fatal("all replicas should sleep while node 3 lags")
		}
		c.nodes[0].awaitTick()
		c.drop.Store(nil)
		hide.Store(false)
		time.Sleep(2 * tick)
		synctest.Wait()
		woken := 0
		for _, r := range c.ranges {
			if s := c.nodes[0].host.Group(r).Status(); !s.Incomplete {
				woken++
			}
		}
		if most := int(2 * tick / wakeUpSpread); woken == 0 || woken > most {
			t.Errorf("%d groups woke in two ticks, want up to %d", woken, most)
		}
		c.awaitSleep(20 * tick)
		c.verify()
	})
}

// TestIsolatedSleepingLeaderStepsDown: its node must not keep reporting a leader that cannot commit.
func TestIsolatedSleepingLeaderStepsDown(t *testing.T) {
	runSleepy(t, 1, func(t *testing.T, c *sleepyTest) {
		c.net.Isolate(1)
		c.eventually(4*time.Second, "it steps down", func() bool { return c.status(1).Role != Leader && c.allLed() })
		c.propose(c.r, "x")
		time.Sleep(time.Second)
		c.net.Reconnect(1)
		c.awaitSleep(2 * time.Second)
		c.verify()
	})
}

// TestLeaderStepsDownWhileFollowersSleep: its pre-vote must count at once, although its node has stayed alive.
func TestLeaderStepsDownWhileFollowersSleep(t *testing.T) {
	runSleepy(t, 1, func(t *testing.T, c *sleepyTest) {
		c.intercept(func(from, _ ids.NodeID, _ *raftpb.Message) bool { return from == 1 })
		g := c.nodes[0].host.Group(c.r)
		g.Wake()
		c.eventually(3*time.Second, "it steps down", func() bool { return c.status(1).Role != Leader })
		c.drop.Store(nil)
		g.Campaign()
		c.eventually(100*time.Millisecond, "a leader", c.allLed)
	})
}

// TestOneWayPartitions cuts each direction of each link, and writes while it is cut.
func TestOneWayPartitions(t *testing.T) {
	for _, link := range [][2]ids.NodeID{{1, 2}, {2, 1}, {1, 3}, {3, 1}, {2, 3}, {3, 2}} {
		runSleepy(t, 1, func(t *testing.T, c *sleepyTest) {
			c.net.Cut(link[0], link[1])
			for i := range 5 {
				time.Sleep(3 * time.Second)
				data := fmt.Sprint(link, i)
				c.propose(c.r, data)
				c.eventually(time.Second, "commit of "+data, func() bool { return c.acked(c.r, data) })
			}
			c.net.HealAll()
			c.awaitSleep(3 * time.Second)
			c.verify()
		})
	}
}

// TestElectionsInFlightAreBounded holds back the responses to pre-votes, as a node with a backlog would.
func TestElectionsInFlightAreBounded(t *testing.T) {
	const ranges = electionsMax + 100
	runSleepy(t, ranges, func(t *testing.T, c *sleepyTest) {
		var preVotes atomic.Int64
		c.intercept(func(from, to ids.NodeID, m *raftpb.Message) bool {
			if from == 2 && to == 3 && m.GetType() == raftpb.MsgPreVote {
				preVotes.Add(1)
			}
			return false
		})
		c.net.SetDelay(3, 2, 80*time.Millisecond, 0)
		// Idle nodes ping each other at different times, and a node grants no vote until it has detected the crash.
		// A last frame to both nodes makes them detect it together.
		for to := ids.NodeID(2); to <= 3; to++ {
			c.nodes[0].net.SendRaft(to, nil)
		}
		time.Sleep(2 * time.Millisecond)
		c.nodes[0].crash()
		// A replica campaigns in the tick that detects the crash, or in the next one if it wakes too late for that.
		// No election ends before the second tick, because each takes two delayed responses.
		c.eventually(2*time.Second, "the pre-votes", func() bool { return preVotes.Load() >= electionsMax })
		time.Sleep(30 * time.Millisecond)
		if n := preVotes.Load(); n != electionsMax {
			t.Errorf("%d elections are in flight, want %d", n, electionsMax)
		}
		c.eventually(300*time.Millisecond, "the others follow without a timeout", c.allLed)
	})
}

// TestStartIsPaced: the replicas of a restarted node ask for their leaders a few at a time.
func TestStartIsPaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := crashLeaderOfMany(t)
		c.eventually(time.Second, "leaders", c.allLed)
		c.net.Isolate(3)
		c.nodes[2].restart()
		time.Sleep(5 * shortTick)
		asked := 0
		for _, r := range c.ranges {
			c.nodes[2].inspect(r, func(g *Group, _ *machine) {
				if g.election.Searched() && g.status.Role != Candidate {
					asked++
				}
			})
		}
		if most := int(5 * shortTick / wakeUpSpread); asked == 0 || asked > most {
			t.Errorf("%d replicas have asked after five ticks, want up to %d", asked, most)
		}
		c.net.Reconnect(3)
		c.eventually(3*time.Second, "all sleep", func() bool { return c.converged() && c.asleep() == 3*len(c.ranges) })
	})
}

var sleepSeeds = flag.Uint64("multiraft.sleep-seeds", 100, "random schedules of TestSleepUnderFaults")

// TestSleepUnderFaults mixes rare writes with crashes, one-way cuts and losses. Once the faults
// end, every replica must catch up and sleep without any request.
//
//longtest:long -multiraft.sleep-seeds=20
func TestSleepUnderFaults(t *testing.T) {
	longtest.Skip(t)
	for seed := range *sleepSeeds {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			runSleepy(t, 6, func(_ *testing.T, c *sleepyTest) {
				random := rand.New(rand.NewPCG(seed, 2))
				for round := range 4 {
					for step := range 12 {
						c.disturb(random)
						for range random.IntN(4) {
							c.propose(c.ranges[random.IntN(len(c.ranges))], fmt.Sprint(round, step))
							time.Sleep(time.Duration(random.ExpFloat64() * float64(400*time.Millisecond)))
						}
					}
					c.net.HealAll()
					c.net.SetDropRaft(0)
					for _, n := range c.nodes {
						if n.dead.Load() {
							n.restart()
						}
					}
					c.awaitSleep(10 * time.Second)
				}
				c.verify()
			})
		})
	}
}

func (c *sleepyTest) disturb(random *rand.Rand) {
	n := c.nodes[random.IntN(3)]
	switch random.IntN(7) {
	case 0:
		if !n.dead.Load() {
			n.crash()
		}
	case 1, 2:
		if !n.dead.Load() {
			n.crash()
		}
		n.restart()
	case 3:
		c.net.Cut(n.id, (n.id+ids.NodeID(random.IntN(2)))%3+1)
	case 4:
		c.net.HealAll()
	case 5:
		c.net.SetDropRaft(0.3 * float64(random.IntN(2)))
	case 6:
		if r := c.ranges[random.IntN(len(c.ranges))]; c.leader(r) != nil {
			c.leader(r).host.Group(r).TransferLeader(ids.ReplicaID(n.id))
		}
	}
}
