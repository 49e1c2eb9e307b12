package fsm

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft/internal/snapshot"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// forgetOrigin makes group 1 look as if version 0.4.0 had created and changed it.
func (c *cluster) forgetOrigin(members []NodeID) {
	time.Sleep(time.Second)
	for _, id := range members {
		c.ok(c.nodes[id].replica(1).stop())
	}
	for _, id := range members {
		n := c.nodes[id]
		d, b := *n.replica(1).descriptor(), n.engine.NewBatch()
		setOrigin(&d, 0)
		d.Generation++
		b.SetDescriptor(1, &d, nil)
		c.ok(b.Commit(true))
		b.Close()
		n.restart()
	}
}

// Newcomers create a group whose ID is in use, write to it if they can, and add and remove the original's members.
func TestLateCreateGroupKeepsState(t *testing.T) {
	for name, test := range map[string]struct{ original, twin []NodeID }{
		"one newcomer":            {[]NodeID{2, 3, 4}, []NodeID{1, 2, 3, 4}},
		"quorum with shifted IDs": {[]NodeID{4, 5}, []NodeID{1, 2, 3, 4, 5}},
		"quorum with equal IDs":   {[]NodeID{1, 2}, []NodeID{3, 4, 5, 1, 2}},
		"disjoint":                {[]NodeID{1, 2}, []NodeID{3}},
	} {
		for _, upgraded := range []bool{false, true} {
			t.Run(fmt.Sprint(name, "/upgraded=", upgraded), func(t *testing.T) {
				simulateUnconfirmed(t, int(slices.Max(test.twin)), test.original, func(c *cluster, n []*testNode) {
					if c.write(1, "acknowledged"); upgraded {
						c.forgetOrigin(test.original)
					}
					runTwin(c, test.original, test.twin)
					c.write(1, "!")
					time.Sleep(time.Second)
					for _, id := range test.original {
						c.equal(n[id].erasures.Load(), int32(0))
						c.equal(n[id].journal(1).String(), "acknowledged!")
						c.equal(n[id].logged("different group"), slices.Contains(test.twin, id))
					}
				})
			})
		}
	}
}

func runTwin(c *cluster, original, twin []NodeID) {
	newcomers := slices.DeleteFunc(slices.Clone(c.nodes[1:]), func(n *testNode) bool { return slices.Contains(original, n.id) })
	for _, n := range newcomers {
		c.ok(n.CreateGroup(1, twin))
	}
	time.Sleep(5 * time.Second)
	for _, n := range newcomers {
		for _, id := range original {
			if n.propose("twin") == nil {
				c.fails(n.AddReplica(c.within(time.Minute), 1, id), "different group")
				c.ok(n.RemoveReplica(c.within(time.Minute), 1, id))
				c.fails(n.AddReplica(c.within(time.Minute), 1, id), "different group")
			}
		}
	}
	for _, n := range newcomers {
		c.ok(n.DiscardReplica(1))
		c.equal(n.logged("erasing a replica"), true)
	}
}

// Version 0.4.0 sends no stamps. Node 1 has replica 1 of three, and a message to a greater ID would erase it.
func TestUnstampedMessages(t *testing.T) {
	simulate(t, 3, three, func(c *cluster, n []*testNode) {
		for name, m := range map[string]struct {
			kind           raftpb.MessageType
			node, from, to uint64
			admitted       bool
		}{
			"from a member":                  {raftpb.MsgPreVote, 2, 2, 1, true},
			"from a later member":            {raftpb.MsgApp, 9, 4, 1, true},
			"for a successor":                {raftpb.MsgHeartbeat, 2, 2, 4, true},
			"from a member's ID elsewhere":   {raftpb.MsgApp, 9, 2, 1, false},
			"for another member's ID":        {raftpb.MsgApp, 9, 4, 2, false},
			"a candidate's, for a successor": {raftpb.MsgPreVote, 9, 5, 4, false},
		} {
			payload, err := proto.Marshal(&raftpb.Message{Type: &m.kind, To: &m.to, From: &m.from})
			c.ok(err)
			if got := n[1].admit(ids.NodeID(m.node), &pontoonpb.RaftMessage{RangeId: 1, ToReplica: m.to, Message: payload}); got != m.admitted {
				c.Errorf("%s: admitted is %v", name, got)
			}
		}
	})
}

func TestUnrelatedSnapshotIsRejected(t *testing.T) {
	simulate(t, 3, []NodeID{1, 2}, func(c *cluster, n []*testNode) {
		c.write(1, "a")
		twin := *n[2].replica(1).descriptor()
		setOrigin(&twin, 2)
		body, err := (&snapshot.Header{From: 1, To: 2, Term: 9, State: storage.RangeState{
			Descriptor: &twin, Applied: storage.Applied{Index: 9, Term: 9},
		}}).Encode()
		c.ok(err)
		begin := snapshot.Trailer{Range: 1, Session: 1, Kind: snapshot.Begin}.Append(body)
		c.fails(errOf(transport.Call(c.Context(), n[3].net, 2, transport.MethodSnapshot, begin)), "different group")
	})
}

func TestNodeJoinsAfterLateCreateGroup(t *testing.T) {
	for _, confirm := range []bool{false, true} {
		simulateUnconfirmed(t, 4, three, func(c *cluster, n []*testNode) {
			c.write(1, "a")
			c.unconfirmed = !confirm
			c.ok(n[4].CreateGroup(1, []NodeID{1, 2, 3, 4}))
			c.fails(n[4].RecoverGroup(c.Context(), 1), map[bool]string{false: "different group", true: "not confirmed"}[confirm])
			c.ok(n[1].AddReplica(c.within(time.Minute), 1, 4))
			c.equal(n[4].logged("erasing a replica"), true)
			n[4].restart()
			c.equal(n[4].journal(1).String(), "a")
		})
	}
}

func TestAddReplicaKeepsUsedTwin(t *testing.T) {
	simulateUnconfirmed(t, 3, []NodeID{1}, func(c *cluster, n []*testNode) {
		c.ok(errors.Join(n[2].CreateGroup(1, three), n[3].CreateGroup(1, three)))
		time.Sleep(5 * time.Second)
		c.fails(n[1].AddReplica(c.within(time.Minute), 1, 3), "call DiscardReplica")
		c.ok(n[3].DiscardReplica(1))
		c.ok(n[1].AddReplica(c.within(time.Minute), 1, 3))
	})
}

func TestUpgradedGroupKeepsUsedTwin(t *testing.T) {
	simulateUnconfirmed(t, 3, []NodeID{2, 1}, func(c *cluster, n []*testNode) {
		c.ok(n[2].RemoveReplica(c.Context(), 1, 1))
		c.forgetOrigin([]NodeID{2})
		c.ok(n[3].CreateGroup(1, []NodeID{3}))
		time.Sleep(5 * time.Second)
		c.fails(n[2].AddReplica(c.within(time.Minute), 1, 3), "call DiscardReplica")
	})
}

func TestCreateGroupWhileMemberIsDown(t *testing.T) {
	simulateUnconfirmed(t, 3, nil, func(c *cluster, n []*testNode) {
		c.ok(errors.Join(n[3].Close(), n[1].CreateGroup(1, three), n[2].CreateGroup(1, three)))
		c.write(1, "a")
		c.ok(n[3].open())
		time.Sleep(5 * time.Second)
		c.equal(n[3].journal(1).String(), "a")
	})
}

// Node 3 has proposed the group, but has not seen the agreement when node 2 loses its disk.
func TestWipedNodeCannotVoteForLateMember(t *testing.T) {
	simulate(t, 3, nil, func(c *cluster, n []*testNode) {
		c.ok(n[3].CreateGroup(1, three))
		c.ok(n[2].CreateGroup(1, three))
		time.Sleep(10 * time.Second)
		c.is(n[2].propose("early"), ErrUnconfirmed)
		c.fails(n[2].propose("early"), "node 1 has not created")
		n[3].replica(1).cancel(ErrStopped) // it still responds, but does not ask
		c.ok(n[1].CreateGroup(1, three))
		c.write(1, "acknowledged")
		c.ok(n[1].Close())
		n[3].powerCycle(0, nil)
		n[2].wipe()
		_ = n[2].CreateGroup(1, three) // the node may have failed already
		time.Sleep(10 * time.Second)
		c.equal(n[2].propose("other") != nil, true)
		c.is(n[3].propose("other"), ErrUnconfirmed)
		c.ok(errors.Join(n[2].Close(), n[1].open()))
		c.write(1, " last")
		time.Sleep(time.Second)
		c.equal(n[1].journal(1).String(), "acknowledged last")
		c.equal(n[3].journal(1).String(), "acknowledged last")
	})
}

// The handshake cannot help here, because the node keeps its identity.
func TestFounderWithoutItsDataCannotRejoin(t *testing.T) {
	simulate(t, 3, nil, func(c *cluster, n []*testNode) {
		c.create(1, three...)
		c.add(3)
		c.ok(errors.Join(n[3].DiscardReplica(1), n[3].bootstrapRecords.delete(1), n[3].engine.EraseRange(1, 0, spanOf(headKey(1)))))
		c.ok(n[1].TransferLeader(c.Context(), 1, 2)) // a new leader offers it a snapshot
		time.Sleep(10 * time.Second)
		c.is(errOf(n[3].Status(1)), ErrNoReplica)
		c.ok(n[3].CreateGroup(1, three))
		c.fails(n[2].AddReplica(c.Context(), 1, 3), "lacks its replica")
		c.fails(errOf(n[3].Status(1)), "has started the group without this replica")
		c.ok(n[2].RemoveReplica(c.Context(), 1, 3))
		c.ok(n[2].AddReplica(c.within(time.Minute), 1, 3))
	})
}

func TestFoundersMustAgree(t *testing.T) {
	for want, first := range map[string]struct {
		state   string
		members []NodeID
	}{"node 1 has a different initial state": {"existing", three}, "node 1 has the members [1 2]": {"", three[:2]}} {
		simulate(t, 3, nil, func(c *cluster, n []*testNode) {
			n[1].initial = first.state
			c.ok(errors.Join(n[1].CreateGroup(1, first.members), n[2].CreateGroup(1, three), n[3].CreateGroup(1, three)))
			n[2].powerCycle(0, nil)
			time.Sleep(10 * time.Second)
			c.is(n[1].propose("a"), ErrUnconfirmed)
			c.fails(n[2].propose("a"), want)
			c.equal(n[2].logged("waiting for its initial members"), true)
			c.equal(fmt.Sprint(n[2].Groups()), "[1]")
			c.ok(n[1].DiscardReplica(1))
			n[1].initial = ""
			n[1].powerCycle(0, nil)
			c.ok(n[1].CreateGroup(1, three))
			c.write(1, "b")
			c.equal(c.read(1), "b")
		})
	}
}

func TestAddReplicaReportsWipedVoter(t *testing.T) {
	simulate(t, 3, three, func(c *cluster, n []*testNode) {
		c.add(3)
		c.write(1, "a")
		c.ok(n[3].Close())
		c.ok(n[1].AddReplica(c.Context(), 1, 3)) // as in 0.4.0
		n[3].wipe()
		c.fails(n[1].AddReplica(c.Context(), 1, 3), "needs a new ID")
	})
}

func TestDrain(t *testing.T) {
	simulate(t, 2, []NodeID{1, 2}, func(c *cluster, n []*testNode) {
		c.create(7, 1, 2)
		n[2].restart()
		c.ok(errOf(n[2].acceptSnapshot(storage.RangeState{Descriptor: &ids.Descriptor{ID: 3}})))
		c.equal(fmt.Sprint(n[2].Groups(), n[2].erasures.Load()), "[1 7] 0")
		for _, id := range n[2].Groups() {
			c.onLeader(func(n *testNode) error { return n.RemoveReplica(c.Context(), id, 2) })
		}
		time.Sleep(time.Second)
		c.equal(fmt.Sprint(n[2].Groups(), n[2].erasures.Load(), n[2].logged("erasing a replica")), "[] 2 true")
	})
}
