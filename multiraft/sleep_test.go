package multiraft

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft/internal/pacing"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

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
