package multiraft

import (
	"fmt"
	"math"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft/internal/quiesce"
	"github.com/pontoon-kv/pontoon/multiraft/internal/raftlog"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"go.etcd.io/raft/v3/raftpb"
)

// TestReplicatedEntriesAreDeleted checks that leaders and followers delete large entries promptly if all replicas
// have them, and keep them otherwise.
func TestReplicatedEntriesAreDeleted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1, simnet.Options{Seed: 1, Delay: time.Millisecond})
		defer c.close()
		r := c.ranges[0]
		c.eventually(5*time.Second, "a leader", c.allLed)
		const entries = 20 // less than raftlog.KeepBytes, in less than an election timeout
		write := func() {
			for i := range entries {
				c.propose(r, fmt.Sprint(i)+string(make([]byte, raftlog.MarkBytes)))
				time.Sleep(10 * time.Millisecond)
			}
		}
		write()
		for _, n := range c.nodes {
			if got, _ := n.logSize(r); got > 4 {
				t.Errorf("node %v keeps %d entries that all replicas have", n.id, got)
			}
		}
		leader := c.leader(r)
		lagging := c.nodes[int(leader.id)%len(c.nodes)]
		c.net.MuteRange(leader.id, lagging.id, r)
		write()
		for _, n := range c.nodes {
			if got, _ := n.logSize(r); n != lagging && got < entries {
				t.Errorf("node %v keeps %d of the %d entries that a replica lacks", n.id, got, entries)
			}
		}
		c.net.MuteRange(leader.id, lagging.id, 0)
		c.eventually(5*time.Second, "caught up", c.converged)
		if lagging.machines[r].restored > 0 {
			t.Error("the lagging replica needed a snapshot")
		}
		c.verify()
	})
}

// TestCampaignDuringPartialApply holds an election while the followers have applied only part of a batch, as
// when a merge waits for its neighbor.
func TestCampaignDuringPartialApply(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1, simnet.Options{Seed: 1, Delay: time.Millisecond})
		defer c.close()
		r := c.ranges[0]
		c.eventually(5*time.Second, "a leader", c.allLed)
		c.eventually(5*time.Second, "converged", c.converged)
		leader := c.leader(r)
		leader.inspect(r, func(g *Group, _ *machine) {
			for _, n := range c.nodes {
				n.machines[r].waitAt.Store(g.status.Last + 3)
			}
			for i := range 5 {
				if _, err := g.Propose(fmt.Append(nil, i)); err != nil {
					t.Error(err)
				}
			}
		})
		time.Sleep(3 * time.Second) // the applied entries are old enough to be deleted
		leader.crash()
		c.eventually(5*time.Second, "a new leader", c.allLed)
		for _, n := range c.nodes {
			if n.machines[r].waitAt.Store(0); n != leader {
				n.host.Group(r).Schedule()
			}
		}
		leader.restart()
		c.eventually(10*time.Second, "converged", c.converged)
		c.verify()
	})
}

// TestTruncatorAsksRaftOnlyAsLeader: a follower has no progress of other replicas, and relies on its leader's hint.
func TestTruncatorAsksRaftOnlyAsLeader(t *testing.T) {
	l, role := testLog(), Follower
	tr := truncator{
		Truncator: raftlog.NewTruncator(l, new(raftlog.Budget), testCounter()), raft: testRaft(t, l), heartbeats: &quiesce.Heartbeats{}, role: &role,
	}
	entries := []*raftpb.Entry{{Term: new(uint64(1)), Index: new(uint64(11)), Data: make([]byte, raftlog.MarkBytes)}}
	l.Append(entries)
	l.Applied.Index = 11
	tr.Applied(entries)

	role, tr.Replicated = Leader, 11
	if tr.dropReplicated(); tr.HasPending() || tr.hold() != 0 {
		t.Errorf("a leader deleted an entry that replica 2 lacks, or holds the log from %d", tr.hold())
	}
	role, tr.Replicated = Follower, 11
	if tr.dropReplicated(); tr.TakePending().To.Index != 11 || tr.hold() != math.MaxUint64 {
		t.Errorf("a follower ignored the hint, or holds the log from %d", tr.hold())
	}
}
