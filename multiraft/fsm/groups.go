package fsm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
	"go.uber.org/zap"
)

// Groups lists the groups with a replica on this node in ascending order, including those whose Status is an error.
func (n *Node) Groups() (groups []GroupID) {
	for id, r := range n.replicas.Range {
		if r.(*replica).exists() {
			groups = append(groups, id.(GroupID))
		}
	}
	slices.Sort(groups)
	return groups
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

// replica returns nil if the group has no entry.
func (n *Node) replica(id GroupID) *replica {
	entry, _ := n.replicas.Load(id)
	r, _ := entry.(*replica)
	return r
}

// find returns a running replica, or the error for its requests.
func (n *Node) find(id GroupID) (*replica, *multiraft.Group, error) {
	r := n.replica(id)
	if r == nil {
		return nil, nil, cmp.Or(context.Cause(n.ctx), ErrNoReplica)
	}
	switch unconfirmed, g := r.unconfirmed.Load(), r.group.Load(); {
	case g != nil || r.ctx.Err() != nil:
		return r, g, context.Cause(r.ctx)
	case unconfirmed != nil:
		return r, nil, *unconfirmed
	}
	return r, nil, ErrNoReplica
}

// exclusively runs a function that creates, replaces or erases a group's replica, after any other has finished.
func (n *Node) exclusively(ctx context.Context, id GroupID, change func() error) error {
	if n.ctx.Err() != nil || !n.tasks.Enter() {
		return context.Cause(n.ctx)
	}
	defer n.tasks.Leave()
	done := make(chan struct{})
	defer close(done)
	for {
		other, taken := n.changing.LoadOrStore(id, done)
		if !taken {
			defer n.changing.Delete(id)
			return change()
		}
		select {
		case <-other.(chan struct{}):
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

func (n *Node) loadReplicas() error {
	states, err := n.engine.Ranges()
	if err = cmp.Or(err, n.bootstrapRecords.load(n.engine, tableBootstrapRecords), n.fences.load(n.engine, tableFences)); err != nil {
		return err
	}
	for _, s := range states {
		if err := n.openReplica(multiraft.GroupConfig{State: s}); err != nil {
			return err
		}
	}
	return n.resumeBootstraps()
}

// openReplica starts a stored replica, unless it is fenced.
func (n *Node) openReplica(cfg multiraft.GroupConfig) error {
	r := n.newReplica(GroupID(cfg.State.Descriptor.ID))
	r.stored.Store(&cfg.State)
	n.replicas.Store(r.store.id, r)
	if n.fenced(cfg.State.Descriptor) {
		r.markFenced()
		return nil
	}
	r.load()
	return r.start(cfg)
}

// acceptSnapshot reserves a group for an incoming replica. The host does not report failed transfers, so the next one
// takes over the reservation.
func (n *Node) acceptSnapshot(s storage.RangeState) (multiraft.StateMachine, error) {
	// In a confirmed group, every voter has had a replica, and a new one would forget what that has promised.
	if self, listed := s.Descriptor.On(ids.NodeID(n.cfg.ID)); listed && !self.Learner && stampOf(s.Descriptor).confirmed() {
		return nil, errors.New("the voter has lost its replica: call RemoveReplica")
	}
	r := n.newReplica(GroupID(s.Descriptor.ID))
	r.incoming = true
	if entry, exists := n.replicas.LoadOrStore(r.store.id, r); exists {
		r.cancel(nil)
		if r = entry.(*replica); !r.incoming || r.exists() {
			return nil, errors.New("the replica is being created or erased")
		}
	}
	return r, nil
}

// DiscardReplica erases this node's replica without asking its group. It is for one that is fenced, stopped, created by
// mistake or about to be restored; use RemoveReplica otherwise. A group that still counts the replica loses its vote,
// and commands that no other replica has are lost. It is idempotent, and waits for a running Snapshot or Restore.
func (n *Node) DiscardReplica(id GroupID) error {
	return n.exclusively(n.ctx, id, func() error {
		switch r := n.replica(id); {
		case r == nil:
			return nil
		case r.exists():
			return n.erase(r, "DiscardReplica was called")
		}
		return fmt.Errorf("fsm: a replica of group %d is being received: retry, or restart the node if its sender is lost", id)
	})
}

// removed erases a replica that its group has removed.
func (n *Node) removed(id ids.RangeID, removed ids.ReplicaID) {
	r := n.replica(GroupID(id))
	if _, self := r.identity(); self != removed || r.erasing.Swap(true) {
		return
	}
	n.tasks.Run(func(context.Context) {
		err := n.exclusively(n.ctx, r.store.id, func() error {
			if n.replica(r.store.id) != r {
				return nil
			}
			return n.erase(r, "its group has removed it")
		})
		if err != nil && n.ctx.Err() == nil { // a closing node will learn of the removal again
			r.log().Error("failed to clean up a removed replica", zap.Error(err))
		}
	})
}

// erase is the only function that deletes a replica. It runs exclusively.
func (n *Node) erase(r *replica, reason string) error {
	id := r.store.id
	erased, err := n.engine.Tombstone(ids.RangeID(id))
	if err = cmp.Or(err, r.stop()); err != nil {
		return err
	}
	r.log().Warn("erasing a replica", zap.String("reason", reason))
	closeErr := r.close()
	if n.cfg.OnErase != nil {
		n.cfg.OnErase(id)
	}
	if r.unconfirmed.Load() != nil {
		err = n.bootstrapRecords.delete(id)
	}
	if _, self := r.identity(); err == nil {
		err = n.engine.EraseRange(ids.RangeID(id), max(self, erased), spanOf(headKey(id)))
	}
	if err != nil {
		return fmt.Errorf("fsm: failed to erase the replica of group %d: %w", id, err)
	}
	n.replicas.Delete(id)
	return closeErr
}
