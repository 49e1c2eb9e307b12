package multiraft

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/raft/v3/raftpb"
)

// countBeats is a transport that counts the heartbeats that leave. It loses the answers while deaf is set.
type countBeats struct {
	transport.Transport
	beats *atomic.Int64
	deaf  *atomic.Bool
}

func (c countBeats) SendRaft(to ids.NodeID, msgs []*pontoonpb.RaftMessage) bool {
	kept := make([]*pontoonpb.RaftMessage, 0, len(msgs))
	for _, p := range msgs {
		m, err := decodeMessage(p.GetMessage())
		if err == nil && m.GetType() == raftpb.MsgHeartbeat {
			c.beats.Add(1)
		}
		if err != nil || m.GetType() != raftpb.MsgHeartbeatResp || !c.deaf.Load() {
			kept = append(kept, p)
		}
	}
	return c.Transport.SendRaft(to, kept)
}

// sleepless makes a cluster with one group that never sleeps, and waits until it has a leader.
func sleepless(t *testing.T, opt simnet.Options, adjust func(*testNode)) (c *cluster, r ids.RangeID) {
	c = newClusterWith(t, 3, 1, opt, func(n *testNode) {
		n.c.sleepless, n.c.quiet = true, true
		adjust(n)
	})
	c.eventually(5*time.Second, "a leader", c.allLed)
	return c, c.ranges[0]
}

// TestLeaderAtRest: a leader without work sends a third of its heartbeats, with entries from time to time as
// well. It sends all of them if a follower's answers do not come.
func TestLeaderAtRest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var beats atomic.Int64
		var deaf [4]atomic.Bool
		c, r := sleepless(t, simnet.Options{Seed: 1, Delay: time.Millisecond}, func(n *testNode) {
			n.wrap = func(inner transport.Transport) transport.Transport {
				return countBeats{inner, &beats, &deaf[n.id]}
			}
		})
		defer c.close()
		leader := c.leader(r)
		term := leader.host.Group(r).Status().Term
		during := func(d time.Duration) int64 {
			before := beats.Load()
			time.Sleep(d)
			return (beats.Load() - before) / 2 // there are two followers
		}
		time.Sleep(3 * time.Second)
		if n := during(30 * time.Second); n < 95 || n > 105 {
			t.Errorf("%d heartbeats in 300 ticks without work, want 100", n)
		}
		g := leader.host.Group(r)
		if g.ScheduleTicks(time.Millisecond) || !g.ScheduleTicks(time.Second) {
			t.Error("a tick lasts 100 ms")
		}
		n := int64(0)
		for range 30 {
			m := leader.machines[r]
			m.mu.Lock()
			m.queue = append(m.queue, "x") // without Schedule: it is proposed with the next tick
			m.mu.Unlock()
			n += during(400 * time.Millisecond)
		}
		if last := leader.host.Group(r).Status().Commit; last < 30 {
			t.Errorf("%d entries are committed", last)
		}
		if n < 30 || n > 45 {
			t.Errorf("%d heartbeats in 120 ticks with 30 entries, want one for each entry", n)
		}
		deaf[int(leader.id)%3+1].Store(true)
		time.Sleep(time.Second)
		if n := during(10 * time.Second); n < 99 {
			t.Errorf("%d heartbeats in 100 ticks while a follower does not answer", n)
		}
		if s := leader.host.Group(r).Status(); s.Role != Leader || s.Term != term {
			t.Errorf("it led in term %d, and now: %+v", term, s)
		}
	})
}

// TestBusyLeaderSendsNoHeartbeats: appends replace them, and the last entry is still applied everywhere soon.
func TestBusyLeaderSendsNoHeartbeats(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var beats atomic.Int64
		c, r := sleepless(t, simnet.Options{Seed: 1, Delay: time.Millisecond}, func(n *testNode) {
			n.wrap = func(inner transport.Transport) transport.Transport {
				return countBeats{inner, &beats, &atomic.Bool{}}
			}
		})
		defer c.close()
		leader := c.leader(r)
		g := leader.host.Group(r)
		term, before := g.Status().Term, beats.Load()
		for range 300 {
			leader.machines[r].submit(g, "x")
			time.Sleep(33 * time.Millisecond)
		}
		if n := beats.Load() - before; n > 6 || g.Status().Term != term {
			t.Errorf("%d heartbeats in 100 ticks with entries; term %d became %d", n, term, g.Status().Term)
		}
		time.Sleep(2*leader.host.cfg.HeartbeatInterval + 10*time.Millisecond)
		for _, n := range c.nodes {
			if s := n.host.Group(r).Status(); s.Applied != g.Status().Last {
				t.Errorf("after two ticks, node %v has applied entry %d of %d", n.id, s.Applied, g.Status().Last)
			}
		}
	})
}

// saturated is the transport of a node whose CPUs are saturated.
type saturated struct{ transport.Transport }

func (saturated) Pace() *pace.Meter {
	m := &pace.Meter{}
	m.Adjust(1, time.Millisecond)
	return m
}

// TestSaturatedLeaderKeepsResting: answers that take two ticks do not triple its heartbeats.
func TestSaturatedLeaderKeepsResting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var beats atomic.Int64
		c, _ := sleepless(t, simnet.Options{Seed: 1, Delay: 90 * time.Millisecond}, func(n *testNode) {
			n.wrap = func(inner transport.Transport) transport.Transport {
				return saturated{countBeats{inner, &beats, &atomic.Bool{}}}
			}
		})
		defer c.close()
		time.Sleep(3 * time.Second)
		before := beats.Load()
		time.Sleep(30 * time.Second)
		if n := (beats.Load() - before) / 2; n < 95 || n > 105 {
			t.Errorf("%d heartbeats in 300 ticks, want 100", n)
		}
	})
}

// TestFirstEntryAfterRest: the followers apply the first entry after a rest within a tick.
func TestFirstEntryAfterRest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, r := sleepless(t, simnet.Options{Seed: 1, Delay: time.Millisecond}, func(*testNode) {})
		defer c.close()
		leader := c.leader(r)
		for i := range 40 {
			time.Sleep(5*time.Second + time.Duration(i)*17*time.Millisecond)
			leader.machines[r].submit(leader.host.Group(r), "x")
			time.Sleep(leader.host.cfg.HeartbeatInterval + 10*time.Millisecond)
			synctest.Wait()
			last := leader.host.Group(r).Status().Last
			for _, n := range c.nodes {
				if s := n.host.Group(r).Status(); s.Applied != last {
					t.Fatalf("after a tick, node %v has applied entry %d of %d", n.id, s.Applied, last)
				}
			}
		}
	})
}

// TestRestWithLosses: a fifth of all messages is lost for ten minutes, and the leader stays.
func TestRestWithLosses(t *testing.T) {
	longtest.Skip(t)
	synctest.Test(t, func(t *testing.T) {
		c, r := sleepless(t, simnet.Options{Seed: 1, Delay: time.Millisecond}, func(*testNode) {})
		defer c.close()
		before := c.leader(r).host.Group(r).Status()
		c.net.SetDropRaft(.2)
		time.Sleep(10 * time.Minute)
		if s := c.leader(r).host.Group(r).Status(); s.Term != before.Term {
			t.Errorf("term %d became %d", before.Term, s.Term)
		}
	})
}

// TestSharedTicker: a host that ticks with another one stops when it is closed, and the other goes on.
func TestSharedTicker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 1, simnet.Options{Seed: 1})
		defer c.close()
		n := c.nodes[0]
		cfg := Config{Node: n.id, Engine: n.engine, Transport: n.net, TickWith: n.host}
		slower := cfg
		slower.HeartbeatInterval = 200 * time.Millisecond
		if _, err := New(slower); err == nil {
			t.Error("one ticker for two intervals")
		}
		h, err := New(cfg)
		if err == nil {
			err = h.Start()
		}
		if err != nil {
			t.Fatal(err)
		}
		during := func(h *Host) int64 {
			before := h.ticks.Load()
			time.Sleep(time.Second)
			synctest.Wait()
			return h.ticks.Load() - before
		}
		if n := during(h); n != 10 {
			t.Errorf("%d ticks in a second, want 10", n)
		}
		if err := h.Close(); err != nil {
			t.Error(err)
		}
		if n, other := during(h), during(n.host); n != 0 || other != 10 {
			t.Errorf("after the end of one host, it gets %d ticks and the other %d", n, other)
		}
	})
}
