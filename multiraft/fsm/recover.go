package fsm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
)

// RecoverGroup makes this node the only member of a group that has permanently lost its quorum, and waits until it
// leads. Acknowledged commands that never reached this node are lost, and all that did are applied. Call it on one node,
// and then use AddReplica. It can be repeated after an error.
//
// It gives the other members five election timeouts to respond, and fails if they form a quorum, one has a newer log,
// or a leader is heard.
// It cannot tell a lost node from a partitioned one: the old members fail with ErrFenced once they reach this node,
// but until then a quorum of them can serve requests.
func (n *Node) RecoverGroup(ctx context.Context, id GroupID) error {
	err := n.exclusively(ctx, id, func() error {
		r, _, err := n.find(id)
		if err != nil && !errors.Is(err, ErrFenced) { // the recovered group may have been lost as well
			return err
		}
		d := r.descriptor()
		if _, member := d.On(ids.NodeID(n.cfg.ID)); err == nil && member && len(d.Replicas) == 1 {
			return nil
		}
		reports := n.survey(ctx, d)
		if err = cmp.Or(ctx.Err(), checkRecovery(d, n.cfg.ID, reports)); err == nil {
			err = r.checkLeaderless(ctx, d)
		}
		if err = cmp.Or(context.Cause(n.ctx), err); err != nil {
			return fmt.Errorf("fsm: failed to recover group %d: %w", id, err)
		}
		return n.takeOver(r, knownEpochs(d, reports))
	})
	if err != nil {
		return err
	}
	for {
		_, err := n.ReadBarrier(ctx, id)
		if redirect, ok := errors.AsType[*NotLeaderError](err); !ok || redirect.Leader != 0 {
			return err
		}
		clock.Sleep(ctx, n.cfg.ElectionTimeout/100)
	}
}

// survey returns a report for each replica of a descriptor.
func (n *Node) survey(ctx context.Context, d *ids.Descriptor) []report {
	ctx, cancel := context.WithTimeout(ctx, connectTimeouts*n.cfg.ElectionTimeout)
	defer cancel()
	reports := make([]report, len(d.Replicas))
	var probes sync.WaitGroup
	for i, member := range d.Replicas {
		probes.Go(func() {
			reports[i] = n.probeUntilReached(ctx, NodeID(member.Node), GroupID(d.ID), query{Descriptor: d})
		})
	}
	probes.Wait()
	return reports
}

// checkRecovery fails if a recovery is unnecessary, or would lose commands that a reachable member has.
func checkRecovery(d *ids.Descriptor, self NodeID, reports []report) error {
	var own report
	votes := 0
	for i, member := range d.Replicas {
		if NodeID(member.Node) == self {
			own = reports[i]
		}
		if !member.Learner && (reports[i].health == working || reports[i].Busy) {
			votes++
		}
	}
	switch {
	case !own.reached:
		return errors.New("this replica was removed: call RecoverGroup on a member")
	case votes > d.Voters()/2:
		return errors.New("a quorum of its voters is running: use RemoveReplica for the others")
	}
	for i, p := range reports {
		switch node, theirs := NodeID(d.Replicas[i].Node), p.Descriptor; {
		case theirs == nil:
		case p.Fence.covers(stampOf(d)) && p.Fence.Stamp.matches(stampOf(theirs)):
			return fmt.Errorf("node %d has recovered it already: call DiscardReplica here, and AddReplica on its leader", node)
		case !related(d, theirs):
			return fmt.Errorf("node %d has a different group with this ID: call DiscardReplica where it was created by mistake", node)
		case cmp.Or(cmp.Compare(p.LastTerm, own.LastTerm), cmp.Compare(p.LastIndex, own.LastIndex)) > 0:
			return fmt.Errorf("node %d has a newer log: call RecoverGroup there, or stop that node to give up its commands", node)
		}
	}
	return nil
}

// checkLeaderless listens for a leader, which may be on a node that joined after descriptor d.
func (r *replica) checkLeaderless(ctx context.Context, d *ids.Descriptor) error {
	r.led.Store(false)
	if g := r.group.Load(); g != nil && r.ctx.Err() == nil {
		g.Wake()
	}
	switch {
	case !clock.Sleep(ctx, 2*r.node.cfg.ElectionTimeout):
		return ctx.Err()
	case r.led.Load() || r.descriptor() != d:
		return errors.New("it has a leader: retry only if requests keep failing")
	case r.busy.Load():
		return errors.New("a call of Snapshot or Restore is running on this node: retry, or restart the process if it hangs")
	}
	return nil
}

// knownEpochs returns the epochs of a group that the reachable members know, in ascending order.
func knownEpochs(d *ids.Descriptor, reports []report) []uint64 {
	own := stampOf(d)
	epochs := []uint64{own.epoch()}
	for _, p := range reports {
		if f := p.Fence; f != nil && f.Stamp.mayShareOrigin(own) {
			epochs = append(append(epochs, f.Epochs...), f.Stamp.epoch())
		}
	}
	slices.Sort(epochs)
	return slices.Compact(epochs)
}

// takeOver atomically turns a replica into the only voter of a new epoch. It runs exclusively.
func (n *Node) takeOver(r *replica, superseded []uint64) error {
	id := r.store.id
	if err := r.stop(); err != nil {
		return err
	}
	if err := r.close(); err != nil {
		r.log().Warn("failed to close a state machine", zap.Error(err))
	}
	b := n.engine.NewBatch()
	defer b.Close()
	s, _, err := n.engine.Range(ids.RangeID(id))
	if err != nil {
		return err
	}
	if err := n.blankChanges(b, s); err != nil {
		return err
	}
	old := s.Descriptor
	epoch := slices.Max(superseded) + 1 + rand.Uint64N(1<<16) // keeps recoveries in different partitions apart
	s.Replica = old.NewReplica() + 1<<epochShift              // beyond those that the lost members may have assigned
	s.Descriptor = &ids.Descriptor{
		ID: old.ID, Span: old.Span, Generation: ids.Generation(epoch << epochShift), NextReplica: s.Replica + 1,
		Replicas: []ids.ReplicaDesc{{Node: ids.NodeID(n.cfg.ID), Replica: s.Replica}},
	}
	setOrigin(s.Descriptor, stampOf(old).Origin)
	s.ConfState = raftpb.EnsureConfState(&raftpb.ConfState{Voters: []uint64{uint64(s.Replica)}})
	s.HardState = &raftpb.HardState{Term: new(s.HardState.GetTerm() + 1), Commit: new(s.Last)}
	b.CreateRange(s) // leaves the log as it is
	f := &fence{Stamp: stampOf(s.Descriptor), Epochs: superseded}
	for _, member := range old.Replicas {
		f.Members = append(f.Members, NodeID(member.Node))
	}
	if err := n.fences.commit(b, id, f); err != nil {
		return err
	}
	r.log().Warn("recovered a group from this replica alone; commands that it lacked are lost", zap.Any("old-members", f.Members))
	for _, node := range f.Members {
		n.announceFence(id, node)
	}
	return n.openReplica(multiraft.GroupConfig{State: s, Campaign: true})
}

// blankChanges replaces the unapplied replica changes in a log with empty entries, since they refer to the old members.
func (n *Node) blankChanges(b *storage.Batch, s storage.RangeState) error {
	for next := s.Applied.Index + 1; next <= s.Last; {
		entries, err := n.engine.Entries(s.Descriptor.ID, next, s.Last+1, MaxCommandBytes)
		if err != nil {
			return err
		}
		for _, e := range entries {
			if e.GetType() != raftpb.EntryNormal {
				b.Append(s.Descriptor.ID, []*raftpb.Entry{{Term: e.Term, Index: e.Index}}, e.GetIndex())
			}
		}
		next += uint64(len(entries))
	}
	return nil
}
