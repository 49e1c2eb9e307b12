package multiraft

import (
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft/internal/pacing"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/raft/v3/raftpb"
)

// loseNote is a transport that loses the first note of a kind.
type loseNote struct {
	transport.Transport
	kind noteKind
	lost atomic.Bool
}

func (l *loseNote) SendRaft(to ids.NodeID, msgs []*pontoonpb.RaftMessage) bool {
	kept := make([]*pontoonpb.RaftMessage, 0, len(msgs))
	for _, m := range msgs {
		if n, err := decodeNote(m.GetMessage()); err != nil || n.kind != l.kind || l.lost.Swap(true) {
			kept = append(kept, m)
		}
	}
	return l.Transport.SendRaft(to, kept)
}

// earlierRelease is the transport of a node that does not announce that it accepts sleep notices.
type earlierRelease struct{ transport.Transport }

func (e earlierRelease) SendRaft(to ids.NodeID, msgs []*pontoonpb.RaftMessage) bool {
	for _, p := range msgs {
		if m, err := decodeMessage(p.GetMessage()); err == nil && (m.GetType() == raftpb.MsgAppResp || m.GetType() == raftpb.MsgHeartbeatResp) {
			m.Commit = nil
			p.Message = encodeMessage(m)
		}
	}
	return e.Transport.SendRaft(to, msgs)
}

// TestSleepIsProposedAgain loses the confirmation of a follower that needs the handshake. A heartbeat may wake
// the followers that already sleep. They must sleep again when the leader expects it. Otherwise they would soon
// miss the leader and replace it.
func TestSleepIsProposedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var net *loseNote
		c := newClusterWith(t, 3, 1, simnet.Options{Seed: 1, Delay: time.Millisecond}, func(n *testNode) {
			if n.id == 3 {
				n.wrap = func(inner transport.Transport) transport.Transport {
					net = &loseNote{Transport: earlierRelease{inner}, kind: noteAsleep}
					return net
				}
			}
		})
		defer c.close()
		r := c.ranges[0]
		c.eventually(5*time.Second, "a leader", c.allLed)
		if c.leader(r).id == 3 {
			t.Fatal("not the case that was meant")
		}
		before := c.leader(r).host.Group(r).Status()
		c.eventually(5*time.Second, "a sleeping leader", func() bool { return c.leader(r).host.Group(r).Status().Asleep })
		if n := c.asleep(); n != 3 || !net.lost.Load() {
			t.Errorf("the leader sleeps, and %d of 3 replicas do", n)
		}
		time.Sleep(10 * time.Second)
		synctest.Wait()
		if s := c.leader(r).host.Group(r).Status(); s.Term != before.Term {
			t.Errorf("nothing happened, and term %d became %d", before.Term, s.Term)
		}
	})
}

// TestManyWakes sends many questions at once whether the leader is there. The leader lives and must stay the
// leader.
func TestManyWakes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1, simnet.Options{Seed: 1, Delay: 5 * time.Millisecond})
		defer c.close()
		r := c.ranges[0]
		c.eventually(5*time.Second, "a leader", c.allLed)
		leader := c.leader(r)
		before := leader.host.Group(r).Status()
		for range 50 {
			c.nodes[int(leader.id)%3].host.Group(r).Wake()
			leader.host.Group(r).Wake()
			synctest.Wait()
		}
		time.Sleep(3 * time.Second)
		synctest.Wait()
		if s := leader.host.Group(r).Status(); s.Role != Leader || s.Term != before.Term {
			t.Errorf("it led in term %d, and was deposed: %+v", before.Term, s)
		}
	})
}

// TestLeaderDiesAtATick: a node's death is noticed just before a tick, and the group handles both in one
// turn. The replica that should lead next must still campaign at once.
func TestLeaderDiesAtATick(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1, simnet.Options{Seed: 1, Delay: time.Millisecond})
		defer c.close()
		r := c.ranges[0]
		c.eventually(5*time.Second, "a leader", c.allLed)
		c.leader(r).host.Group(r).TransferLeader(3)
		c.eventually(5*time.Second, "node 3 leads", func() bool { return c.leader(r) == c.nodes[2] && c.converged() })
		next := c.nodes[0]
		release := make(chan struct{})
		go next.inspect(r, func(*Group, *machine) { <-release })
		synctest.Wait()
		c.nodes[2].crash()
		for _, n := range c.nodes[:2] {
			n.host.WakeNode(3)
			n.host.Group(r).inbox.raise(evTick)
		}
		close(release)
		c.eventually(500*time.Millisecond, "the next leader", func() bool { return c.leader(r) == next })
	})
}

// TestLeaderReplicaGoneWhileAllSleep: the leader's replica fails while its node lives and the group sleeps.
// No replica notices that. A request to another replica must then lead to a new leader.
func TestLeaderReplicaGoneWhileAllSleep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1, simnet.Options{Seed: 1, Delay: time.Millisecond})
		defer c.close()
		r := c.ranges[0]
		c.eventually(5*time.Second, "a leader", c.allLed)
		asleep := func() bool {
			for _, n := range c.nodes {
				if !n.host.Group(r).Status().Asleep {
					return false
				}
			}
			return true
		}
		c.eventually(20*time.Second, "all sleep", asleep)
		gone := c.leader(r)
		if err := gone.host.Remove(r); err != nil {
			t.Fatal(err)
		}
		other := c.nodes[int(gone.id)%3]
		other.host.Group(r).Wake()
		c.eventually(5*time.Second, "another leader", func() bool {
			for _, n := range c.nodes {
				if n != gone && n.host.Group(r).Status().Role == Leader {
					return true
				}
			}
			return false
		})
	})
}

func TestSleeperStopsWaiting(t *testing.T) {
	s := sleeper{waiters: &pacing.Waiters[ids.NodeID, *inbox]{}, inbox: &inbox{}}
	var budget pacing.Budget
	budget.Refill(10)
	s.waitFor(20)
	s.waitFor(30)
	if woken := s.waiters.Take(20, &budget); !slices.Equal(woken, []*inbox{s.inbox}) {
		t.Errorf("node 20 wakes %v", woken)
	}
	if s.stopWaiting(); len(s.waiters.Take(30, &budget)) > 0 {
		t.Error("node 30 wakes a group that has stopped waiting")
	}
}
