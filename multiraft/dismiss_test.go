package multiraft

import (
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/raft/v3/raftpb"
)

// dropRule decides whether a Raft message or note is lost.
type dropRule func(from, to ids.NodeID, payload []byte) bool

// lossy drops the messages that the current rule selects.
type lossy struct {
	transport.Transport
	from ids.NodeID
	rule *atomic.Pointer[dropRule]
}

func (l lossy) SendRaft(to ids.NodeID, msgs []*pontoonpb.RaftMessage) bool {
	if rule := l.rule.Load(); rule != nil {
		msgs = slices.DeleteFunc(slices.Clone(msgs), func(m *pontoonpb.RaftMessage) bool {
			return (*rule)(l.from, to, m.GetMessage())
		})
	}
	return len(msgs) == 0 || l.Transport.SendRaft(to, msgs)
}

// TestDismissalNeedsQuorum: the leader fails right after it has ended a joint configuration, and some
// followers have not learned of the commit. The range must elect a leader, and the removed replica must stop.
func TestDismissalNeedsQuorum(t *testing.T) {
	for name, oneKnows := range map[string]bool{"no follower knows": false, "the shorter log knows": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { testDismissal(t, oneKnows) })
		})
	}
}

func testDismissal(t *testing.T, oneKnows bool) {
	var rule atomic.Pointer[dropRule]
	var stopped atomic.Uint64
	c := newClusterWith(t, 4, 1, simnet.Options{Seed: 1, Delay: 10 * time.Millisecond}, func(n *testNode) {
		n.c.describes = true
		n.wrap = func(net transport.Transport) transport.Transport { return lossy{net, n.id, &rule} }
		n.adjust = func(cfg *Config) {
			cfg.OnRemoved = func(ids.RangeID, ids.ReplicaID) { stopped.Store(uint64(n.id)); n.c.net.Isolate(n.id) }
		}
	})
	defer c.close()
	r := c.ranges[0]
	c.eventually(10*time.Second, "a leader", func() bool { return c.allLed() && c.converged() })
	leader := c.leader(r)
	removed, short, long := c.nodes[leader.id%4], c.nodes[(leader.id+1)%4], c.nodes[(leader.id+2)%4]
	end := leader.host.Group(r).Status().Last + 2 // of the joint configuration
	lose := dropRule(func(from, to ids.NodeID, payload []byte) bool {
		m, err := decodeMessage(payload)
		if err != nil || from != leader.id || to == removed.id {
			return false
		}
		if oneKnows && to == short.id {
			return m.GetIndex()+uint64(len(m.GetEntries())) > end
		}
		return m.GetCommit() >= end
	})
	rule.Store(&lose)
	short.inspect(r, func(g *Group, _ *machine) { g.election.Search() }) // as after any earlier election
	c.net.SetDelay(removed.id, leader.id, 15*time.Millisecond, 0)        // the leader answers its last acknowledgement
	leader.inspect(r, func(g *Group, _ *machine) {
		if _, err := g.ProposeConfChange(&raftpb.ConfChangeV2{
			Transition: raftpb.ConfChangeTransitionJointImplicit.Enum(),
			Changes:    []*raftpb.ConfChangeSingle{{Type: raftpb.ConfChangeRemoveNode.Enum(), NodeId: new(uint64(removed.id))}},
		}); err != nil {
			t.Error(err)
		}
	})
	for leader.host.Group(r).Status().Last < end {
		time.Sleep(time.Millisecond)
	}
	c.propose(r, "makes one log longer")
	time.Sleep(500 * time.Millisecond)
	if s := long.host.Group(r).Status(); s.Commit >= end || s.Last <= end || leader.host.Group(r).Status().Applied < end {
		t.Fatalf("the schedule went differently: %+v", s)
	}
	if gone := stopped.Load() != 0; gone != oneKnows {
		t.Errorf("the removed replica has stopped: %v, expected %v", gone, oneKnows)
	}
	leader.crash()
	c.eventually(30*time.Second, "a new leader, and the removed replica stops", func() bool {
		l := c.leader(r)
		return (l == short || l == long) && stopped.Load() == uint64(removed.id)
	})
}

// TestLearnChange: a replica without a leader commits the entry that a newer descriptor names, but only if its log
// has that very entry.
func TestLearnChange(t *testing.T) {
	runDutyTest(t, 3, func(t *testing.T, c *dutyTest) {
		follower, change := c.followers[0], c.status(c.first).Last+1
		hideCommit := dropRule(func(_, _ ids.NodeID, payload []byte) bool {
			m, err := decodeMessage(payload)
			return err != nil || m.GetCommit() >= change
		})
		c.drop.Store(&hideCommit)
		c.first.inspect(c.r, func(g *Group, _ *machine) { c.addLearners(g, 7) })
		time.Sleep(50 * time.Millisecond)
		c.first.crash()
		c.followers[1].crash()
		c.eventually(10*time.Second, "no leader", func() bool { return c.status(follower).Leader == 0 })
		g, term := follower.host.Group(c.r), c.status(follower).Term
		for _, test := range []struct {
			name    string
			d       ids.Descriptor
			applies bool
		}{
			{"no entry", ids.Descriptor{ID: c.r, Generation: 2}, false},
			{"another term", ids.Descriptor{ID: c.r, Generation: 2, ChangeIndex: change, ChangeTerm: term + 1}, false},
			{"beyond the log", ids.Descriptor{ID: c.r, Generation: 2, ChangeIndex: change + 1, ChangeTerm: term}, false},
			{"another range", ids.Descriptor{ID: c.r + 1, Generation: 2, ChangeIndex: change, ChangeTerm: term}, false},
			{"the same entry", ids.Descriptor{ID: c.r, Generation: 2, ChangeIndex: change, ChangeTerm: term}, true},
		} {
			g.LearnChange(&test.d)
			time.Sleep(50 * time.Millisecond)
			if s := g.Status(); s.Applied >= change != test.applies {
				t.Fatalf("%s: the change is entry %d, and the replica has %+v", test.name, change, s)
			}
		}
	})
}
