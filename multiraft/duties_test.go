package multiraft

// These tests check the duties that the Raft library leaves to its caller. docs/internals/multi-raft.md lists all
// of them.

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// dutyTest is a cluster with one range and an elected leader.
type dutyTest struct {
	*cluster
	r         ids.RangeID
	first     *testNode   // the first leader
	followers []*testNode // the other nodes
	drop      atomic.Pointer[dropRule]
	slowDisk  atomic.Uint64 // the node whose syncs take 300 ms
}

func runDutyTest(t *testing.T, nodes int, f func(t *testing.T, c *dutyTest)) {
	synctest.Test(t, func(t *testing.T) {
		c := &dutyTest{}
		c.cluster = newClusterWith(t, nodes, 1, simnet.Options{Seed: 1, Delay: time.Millisecond}, func(n *testNode) {
			n.wrap = func(net transport.Transport) transport.Transport { return lossy{net, n.id, &c.drop} }
			n.disk = func(fs vfs.FS) vfs.FS {
				return onSync(fs, ".log", func() {
					if c.slowDisk.Load() == uint64(n.id) {
						time.Sleep(300 * time.Millisecond)
					}
				})
			}
		})
		defer c.close()
		c.r = c.ranges[0]
		c.settle()
		c.first = c.leader(c.r)
		c.followers = slices.DeleteFunc(slices.Clone(c.nodes), func(n *testNode) bool { return n == c.first })
		f(t, c)
	})
}

func (c *dutyTest) settle() {
	c.t.Helper()
	c.eventually(20*time.Second, "all replicas agree", func() bool { return c.allLed() && c.converged() })
}

func (c *dutyTest) status(n *testNode) Status { return n.host.Group(c.r).Status() }

func (c *dutyTest) conf(n *testNode) (conf *raftpb.ConfState) {
	n.inspect(c.r, func(g *Group, _ *machine) { conf = g.log.Conf })
	return conf
}

// addLearners proposes a configuration change, which is a joint one for several learners. The learners do not exist.
func (c *dutyTest) addLearners(g *Group, learners ...uint64) (index uint64) {
	cc := &raftpb.ConfChangeV2{}
	for _, id := range learners {
		cc.Changes = append(cc.Changes, &raftpb.ConfChangeSingle{Type: raftpb.ConfChangeAddLearnerNode.Enum(), NodeId: new(id)})
	}
	index, err := g.ProposeConfChange(cc)
	if err != nil {
		c.t.Error(err)
	}
	return index
}

// TestLeaderHasStoredItsTerm: the other voters elect a candidate before its own disk has the new term. If it led
// at once, it could lose power, win the same term again, and give different entries the same index and term.
func TestLeaderHasStoredItsTerm(t *testing.T) {
	runDutyTest(t, 3, func(t *testing.T, c *dutyTest) {
		next := c.followers[0]
		c.slowDisk.Store(uint64(next.id))
		c.first.host.Group(c.r).TransferLeader(ids.ReplicaID(next.id))
		c.eventually(time.Second, "the transfer", func() bool { return c.leader(c.r) == next })
		if term, stored := c.status(next).Term, next.onDisk(c.r).HardState; stored.GetTerm() != term {
			t.Errorf("node %v leads term %d, but its disk has %v", next.id, term, stored)
		}
	})
}

// TestJointEndsAfterFailedTransfer: Raft cannot propose the end of a joint configuration during a leadership
// transfer, and tries again only when another entry is applied. An idle group has none.
func TestJointEndsAfterFailedTransfer(t *testing.T) {
	runDutyTest(t, 3, func(t *testing.T, c *dutyTest) {
		target := c.followers[0]
		c.net.Isolate(target.id)
		c.first.inspect(c.r, func(g *Group, _ *machine) {
			c.addLearners(g, 7, 8)
			g.TransferLeader(ids.ReplicaID(target.id))
		})
		time.Sleep(100 * time.Millisecond)
		if len(c.conf(c.first).GetVotersOutgoing()) == 0 {
			t.Fatal("the schedule went differently: the configuration is not joint")
		}
		c.eventually(5*time.Second, "the joint configuration ends", func() bool {
			return len(c.conf(c.first).GetVotersOutgoing()) == 0
		})
	})
}

// TestCommitOfChangeIsStored: an entry that follows a committed configuration change may let the cluster forget a
// removed replica. A follower that acknowledges it must not need that replica's vote after a crash.
func TestCommitOfChangeIsStored(t *testing.T) {
	for _, restart := range []bool{false, true} {
		runDutyTest(t, 3, func(t *testing.T, c *dutyTest) {
			slow, change := c.followers[0], c.status(c.first).Last+1
			hideCommit := dropRule(func(_, to ids.NodeID, payload []byte) bool {
				m, err := decodeMessage(payload)
				return to == slow.id && err == nil && m.GetCommit() >= change
			})
			c.drop.Store(&hideCommit)
			c.first.inspect(c.r, func(g *Group, _ *machine) { c.addLearners(g, 7) })
			time.Sleep(50 * time.Millisecond)
			if restart {
				slow.crash()
				slow.restart()
			}
			slow.machines[c.r].waitAt.Store(change)
			c.drop.Store(nil)
			c.propose(c.r, "after the change")
			time.Sleep(500 * time.Millisecond)
			if s := slow.onDisk(c.r); s.Last != change+1 || s.Applied.Index >= change || s.HardState.GetCommit() < change {
				t.Errorf("restart %v: the change is entry %d; the disk has last %d, applied %d and commit %d",
					restart, change, s.Last, s.Applied.Index, s.HardState.GetCommit())
			}
		})
	}
}

// TestOverwrittenEntriesAreDiscarded: a new leader replaces a long uncommitted suffix by a shorter one. The rest
// of the old suffix must not return after a restart.
func TestOverwrittenEntriesAreDiscarded(t *testing.T) {
	runDutyTest(t, 3, func(t *testing.T, c *dutyTest) {
		partition := dropRule(func(from, to ids.NodeID, _ []byte) bool { return from == c.first.id || to == c.first.id })
		c.drop.Store(&partition)
		for i := range 20 {
			c.propose(c.r, fmt.Sprint("lost ", i))
		}
		c.followers[0].host.Group(c.r).Wake() // as a router would: the leader's node still seems alive
		c.eventually(10*time.Second, "another leader", func() bool { return c.allLed() && c.leader(c.r) != c.first })
		long := c.first.onDisk(c.r).Last
		c.drop.Store(nil)
		c.settle()
		if stored, want := c.first.onDisk(c.r).Last, c.status(c.first).Last; stored != want || want >= long {
			t.Errorf("the stored log ended at %d and now ends at %d, want %d", long, stored, want)
		}
		c.first.crash()
		c.first.restart()
		c.settle()
		c.verify()
	})
}

// TestLostAppendIsSentAgain: the host never calls ReportUnreachable, so the leader has to notice by itself that
// the last append before an idle period was lost.
func TestLostAppendIsSentAgain(t *testing.T) {
	runDutyTest(t, 3, func(t *testing.T, c *dutyTest) {
		all := dropRule(func(from, _ ids.NodeID, _ []byte) bool { return from == c.first.id })
		c.drop.Store(&all)
		c.propose(c.r, "lost once")
		time.Sleep(10 * time.Millisecond)
		c.drop.Store(nil)
		term := c.status(c.first).Term
		c.eventually(time.Second, "the write", func() bool { return c.acked(c.r, "lost once") })
		if now := c.status(c.first); now.Role != Leader || now.Term != term {
			t.Errorf("it took an election: %+v", now)
		}
	})
}

// TestOneChangeAtATime: Raft replaces a configuration change by an empty entry while another is unapplied. No
// replica may apply it, and the indexes that Propose returns must stay right.
func TestOneChangeAtATime(t *testing.T) {
	runDutyTest(t, 3, func(t *testing.T, c *dutyTest) {
		var last uint64
		c.first.inspect(c.r, func(g *Group, _ *machine) {
			c.addLearners(g, 7)
			last = c.addLearners(g, 8)
		})
		c.settle()
		for _, n := range c.nodes {
			if learners := c.conf(n).GetLearners(); !slices.Equal(learners, []uint64{7}) || c.status(n).Applied != last {
				t.Errorf("node %v has learners %v after entry %d, want 7 after entry %d", n.id, learners, c.status(n).Applied, last)
			}
		}
	})
}

// TestSnapshotKeepsConfigurationAndVote: a snapshot replaces the log, including its configuration changes, but
// not the replica's vote.
func TestSnapshotKeepsConfigurationAndVote(t *testing.T) {
	runDutyTest(t, 3, func(t *testing.T, c *dutyTest) {
		behind := c.followers[0]
		before := behind.onDisk(c.r).HardState
		behind.crash()
		c.first.inspect(c.r, func(g *Group, _ *machine) { c.addLearners(g, 7) })
		time.Sleep(5 * time.Second)
		c.first.inspect(c.r, func(g *Group, _ *machine) { g.truncator.Truncate(g.log.Applied) })
		behind.restart()
		c.settle()
		restored := 0
		behind.inspect(c.r, func(_ *Group, m *machine) { restored = m.restored })
		if restored == 0 || before.GetVote() == 0 {
			t.Fatalf("the schedule went differently: %d snapshots, hard state %v", restored, before)
		}
		s := behind.onDisk(c.r)
		if !slices.Equal(s.ConfState.GetLearners(), []uint64{7}) {
			t.Errorf("the stored configuration is %v", s.ConfState)
		}
		if s.HardState.GetTerm() != before.GetTerm() || s.HardState.GetVote() != before.GetVote() {
			t.Errorf("the hard state was %v, and is %v", before, s.HardState)
		}
	})
}

// TestLogWriterKeepsOrder: the jobs of one group leave the queue in order, also across size limits and while
// snapshots block the group.
func TestLogWriterKeepsOrder(t *testing.T) {
	large := []*raftpb.Entry{{Data: make([]byte, batchBytesMax/2)}}
	for seed := range uint64(200) {
		rng := rand.New(rand.NewPCG(seed, 0))
		w := newLogWriter(&Host{})
		groups := []*appender{{}, {}, {}}
		added, taken, installing := map[*appender]uint64{}, map[*appender]uint64{}, map[*appender]bool{}
		take := func() {
			jobs, _ := w.next()
			for _, a := range jobs {
				if installing[a.from] || a.prevLast != taken[a.from] {
					t.Fatalf("seed %d: job %d follows %d jobs; installing: %v", seed, a.prevLast, taken[a.from], installing[a.from])
				}
				taken[a.from]++
				installing[a.from] = a.install != nil
			}
		}
		for step := 0; step < 100 || len(w.mu.jobs)+len(w.mu.blocked) > 0; step++ {
			switch g, k := groups[rng.IntN(len(groups))], rng.IntN(10); {
			case k < 6 && step < 100:
				a := appendJob{from: g, prevLast: added[g], entries: large[:k%2]}
				if k == 0 {
					a.install = &incomingSnapshot{}
				}
				added[g]++
				w.add(a)
			case k < 8 && len(w.mu.jobs) > 0:
				take()
			case installing[g]:
				installing[g] = false
				w.unblock(g)
			}
		}
		for _, g := range groups {
			if taken[g] != added[g] {
				t.Fatalf("seed %d: %d of %d jobs left the queue", seed, taken[g], added[g])
			}
		}
	}
}

// TestReplicaIDsAreNotReused plans random changes, which keep returning replicas to the same few nodes.
func TestReplicaIDsAreNotReused(t *testing.T) {
	for seed := range uint64(50) {
		rng := rand.New(rand.NewPCG(seed, 0))
		d := &ids.Descriptor{ID: 3, Span: ids.UserSpace, Generation: 1, Replicas: []ids.ReplicaDesc{{Node: 1, Replica: 1}, {Node: 2, Replica: 2}}}
		greatest, additions := ids.ReplicaID(2), 0
		for range 100 {
			node, op := 2+rng.Uint64N(3), &pontoonpb.ChangeReplicasRequest{}
			switch r, has := d.On(ids.NodeID(node)); {
			case !has:
				op.Add = node
			case r.Learner && rng.IntN(2) == 0:
				op.Promote = []uint64{node}
			default:
				op.Remove = []uint64{node}
			}
			_, cc, err := PlanReplicas(d, 1, op)
			if err != nil {
				t.Fatalf("seed %d: %v", seed, err)
			}
			data, _ := proto.Marshal(cc)
			if d, _, err = ReadReplicas(d, &raftpb.Entry{Type: raftpb.EntryConfChangeV2.Enum(), Data: data}); err != nil {
				t.Fatalf("seed %d: %v", seed, err)
			}
			if r, _ := d.On(ids.NodeID(node)); op.Add != 0 {
				if r.Replica <= greatest {
					t.Fatalf("seed %d: replica %d follows replica %d", seed, r.Replica, greatest)
				}
				greatest, additions = r.Replica, additions+1
			}
		}
		if additions < 10 {
			t.Errorf("seed %d: only %d replicas were added", seed, additions)
		}
	}
}
