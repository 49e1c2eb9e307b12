package fsm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
)

// CreateGroup bootstraps this node's replica of a new group. Call it on every initial member, with the same members:
// different ones can split the group. The first member campaigns at once. If the node has, had or is receiving a replica
// of the group, CreateGroup does nothing, so it is safe to call at every start. Concurrent calls share their fsyncs.
func (n *Node) CreateGroup(id GroupID, members []NodeID) error {
	s := storage.RangeState{ // the log starts out truncated, so that later replicas need a snapshot
		Descriptor: &ids.Descriptor{ID: ids.RangeID(id), Span: spanOf(headKey(id)), Generation: 1},
		ConfState:  raftpb.EnsureConfState(nil), HardState: &raftpb.HardState{Term: new(uint64(1)), Commit: new(uint64(1))},
		Applied: storage.Applied{Index: 1, Term: 1}, Truncated: storage.EntryID{Index: 1, Term: 1}, Last: 1,
	}
	for i, node := range slices.Sorted(slices.Values(members)) {
		s.Descriptor.Replicas = append(s.Descriptor.Replicas, ids.ReplicaDesc{Node: ids.NodeID(node), Replica: ids.ReplicaID(i + 1)})
		s.ConfState.Voters = append(s.ConfState.Voters, uint64(i+1))
	}
	self, member := s.Descriptor.On(ids.NodeID(n.cfg.ID))
	switch s.Replica = self.Replica; {
	case id == 0 || id == math.MaxUint64:
		return fmt.Errorf("fsm: invalid group ID %d: expected 1 to 2^64-2", id)
	case !member || s.Descriptor.Validate() != nil:
		return fmt.Errorf("fsm: invalid members %v: expected distinct, nonzero IDs that include %d", members, n.cfg.ID)
	case !n.tasks.Enter():
		return ErrClosed
	}
	defer n.tasks.Leave()
	r := n.newReplica(s)
	if _, exists := n.replicas.LoadOrStore(id, r); exists {
		return r.close()
	}
	removed, err := n.engine.Tombstone(s.Descriptor.ID)
	if err == nil && removed == 0 {
		if err = r.store.create(s); err == nil {
			r.loaded.Store(true)
			return r.start(multiraft.GroupConfig{State: s, Born: true, Campaign: members[0] == n.cfg.ID})
		}
	}
	defer n.replicas.Delete(id)
	return errors.Join(err, r.close())
}

// Status describes a group. It fails if this node has no working replica of it.
func (n *Node) Status(id GroupID) (Status, error) {
	_, g, err := n.find(id)
	if err != nil {
		return Status{}, err
	}
	s := Status{Leader: leaderOf(g)}
	for _, r := range g.Descriptor().Replicas {
		if r.Learner {
			s.Learners = append(s.Learners, NodeID(r.Node))
		} else {
			s.Voters = append(s.Voters, NodeID(r.Node))
		}
	}
	return s, nil
}

func leaderOf(g *multiraft.Group) NodeID {
	node, _ := g.ReplicaNode(g.Status().Leader)
	return NodeID(node)
}

func (n *Node) find(id GroupID) (*replica, *multiraft.Group, error) {
	entry, _ := n.replicas.Load(id)
	if r, ok := entry.(*replica); ok && r.group.Load() != nil {
		return r, r.group.Load(), context.Cause(r.ctx)
	}
	return nil, nil, cmp.Or(context.Cause(n.ctx), ErrNoReplica)
}

// acceptSnapshot reserves a group for an incoming replica. The host does not report failed transfers, so the next one
// takes over the reservation.
func (n *Node) acceptSnapshot(s storage.RangeState) (multiraft.StateMachine, error) {
	r := n.newReplica(s)
	r.incoming = true
	if entry, exists := n.replicas.LoadOrStore(r.store.id, r); exists {
		r.cancel(nil)
		if r = entry.(*replica); !r.incoming || r.erasing.Load() {
			return nil, errors.New("the replica is being created or erased")
		}
	}
	return r, nil
}

// erase deletes a replica that its group has removed.
func (n *Node) erase(id ids.RangeID, removed ids.ReplicaID) {
	r, g, _ := n.find(GroupID(id))
	if r == nil || g.Status().Replica != removed || r.erasing.Swap(true) {
		return
	}
	n.tasks.Run(func(context.Context) {
		if n.host.Remove(id) != nil {
			return // the node is closing, and will learn of the removal again
		}
		if err := errors.Join(r.close(), n.engine.EraseRange(id, removed, g.Descriptor().Span)); err != nil {
			n.cfg.Logger.Error("failed to clean up a removed replica", zap.Uint64("range", uint64(id)), zap.Error(err))
		}
		n.replicas.Delete(GroupID(id))
	})
}
