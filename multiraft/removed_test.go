package multiraft

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/raft/v3/raftpb"
)

// TestRemovedHasMore: a replica leads when its own removal is committed. It has appended more entries, which
// did not reach the other replica. That one has a shorter log and does not know of the commit. So it needs
// the vote of the removed replica.
func TestRemovedHasMore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 2, 1, simnet.Options{Seed: 1})
		defer c.close()
		r := c.ranges[0]
		c.eventually(10*time.Second, "a leader", func() bool { return c.leader(r) != nil && c.converged() })
		goes := c.leader(r)
		stays := c.nodes[2-goes.id]
		c.net.SetDelay(stays.id, goes.id, 40*time.Millisecond, 0) // delays its acknowledgements
		var end uint64                                            // of the joint configuration
		goes.inspect(r, func(g *Group, _ *machine) {
			change := func(kind raftpb.ConfChangeType, id uint64) *raftpb.ConfChangeSingle {
				return &raftpb.ConfChangeSingle{Type: kind.Enum(), NodeId: new(id)}
			}
			// These are two changes at once. So raft uses a joint configuration, and ends it by itself.
			index, err := g.ProposeConfChange(&raftpb.ConfChangeV2{Changes: []*raftpb.ConfChangeSingle{
				change(raftpb.ConfChangeRemoveNode, uint64(goes.id)), change(raftpb.ConfChangeAddLearnerNode, 9),
			}})
			if err != nil {
				t.Error(err)
			}
			end = index + 1
		})
		for stays.host.Group(r).Status().Last < end {
			time.Sleep(time.Millisecond)
		}
		time.Sleep(10 * time.Millisecond) // its acknowledgement is under way
		c.net.SetDropRaft(1)
		goes.machines[r].submit(goes.host.Group(r), "lost")
		time.Sleep(60 * time.Millisecond)
		c.net.SetDropRaft(0)
		s, o := goes.host.Group(r).Status(), stays.host.Group(r).Status()
		if s.Role == Leader || s.Last <= o.Last || o.Commit >= end {
			t.Fatalf("not the case that was meant: %+v, %+v", s, o)
		}
		c.eventually(20*time.Second, "the one that is left leads", func() bool { return c.leader(r) == stays })
	})
}

// TestConfChangeCommitIsNotDelayed checks that followers learn of a committed configuration change at once,
// not with the next heartbeat: a removed replica may be gone by then, and the leader too.
func TestConfChangeCommitIsNotDelayed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1, simnet.Options{Seed: 1, Delay: time.Millisecond})
		defer c.close()
		r := c.ranges[0]
		c.eventually(10*time.Second, "a leader", func() bool { return c.leader(r) != nil && c.converged() })
		// Several rounds, so that a heartbeat cannot fall into each by chance.
		for learner := uint64(7); learner < 12; learner++ {
			var index uint64
			c.leader(r).inspect(r, func(g *Group, _ *machine) {
				var err error
				index, err = g.ProposeConfChange(&raftpb.ConfChangeV2{Changes: []*raftpb.ConfChangeSingle{
					{Type: raftpb.ConfChangeAddLearnerNode.Enum(), NodeId: new(learner)},
				}})
				if err != nil {
					t.Error(err)
				}
			})
			time.Sleep(15 * time.Millisecond)
			for _, n := range c.nodes {
				if commit := n.host.Group(r).Status().Commit; commit < index {
					t.Fatalf("node %d has commit index %d, want %d", n.id, commit, index)
				}
			}
		}
	})
}

// TestCandidateHearsWhatIsCommitted: a candidate learns from another replica that an entry is committed. The
// votes that arrive after that must still count.
func TestCandidateHearsWhatIsCommitted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1, simnet.Options{Seed: 1, Delay: time.Millisecond})
		defer c.close()
		r := c.ranges[0]
		c.eventually(5*time.Second, "a leader", c.allLed)
		leader := c.leader(r)
		behind := c.nodes[int(leader.id)%3]
		c.eventually(time.Second, "an entry that the follower has, and does not know to be committed", func() bool {
			s, own := leader.host.Group(r).Status(), behind.host.Group(r).Status()
			if s.Applied == s.Last && own.Last == s.Last && own.Commit < s.Last {
				return true
			}
			c.propose(r, "a")
			return false
		})
		c.net.Isolate(behind.id)
		c.eventually(30*time.Second, "a candidate that nobody answers", func() (stands bool) {
			behind.inspect(r, func(g *Group, _ *machine) { stands = g.role() == Candidate && !g.election.Scheduled() })
			return stands
		})
		own := behind.host.Group(r).Status()
		wake := note{kind: noteWake, from: uint64(leader.id), term: own.Term, commit: own.Last, serial: own.Term}
		vote := &raftpb.Message{
			Type: raftpb.MsgPreVoteResp.Enum(), From: new(uint64(leader.id)), To: new(uint64(behind.id)),
			Term: new(own.Term + 1),
		}
		for _, m := range [][]byte{wake.encode(), encodeMessage(vote)} {
			behind.host.HandleRaft(leader.id, []*pontoonpb.RaftMessage{{RangeId: uint64(r), ToReplica: uint64(behind.id), Message: m}})
		}
		synctest.Wait()
		if s := behind.host.Group(r).Status(); s.Commit != own.Last || s.Term == own.Term {
			t.Errorf("its election came to nothing: %+v", s)
		}
		c.net.HealAll()
		c.net.Reconnect(behind.id)
	})
}
