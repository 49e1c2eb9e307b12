package rangegroup

import (
	"errors"
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/registry"
	"github.com/pontoon-kv/pontoon/storage"
	"go.uber.org/zap"
)

// This file adds and removes the replicas of a running node. The causes are splits, merges, snapshots for new replicas,
// and changes of a range's replicas.

// openSplitChild opens the replica of a range that a split has created. Its state is in the engine already.
// It is called on the worker of the range that was split.
func (h *Host) openSplitChild(s storage.RangeState, campaign bool) error {
	r := newReplica(h, s)
	if err := r.loadQuarantine(); err != nil {
		return err
	}
	if err := h.enter(r); err != nil {
		if errors.Is(err, registry.ErrClosed) {
			return nil // it is opened at the next start
		}
		return err
	}
	g, err := h.groups.Add(multiraft.GroupConfig{State: s, StateMachine: machine{r}, Campaign: campaign, Born: true})
	if err != nil {
		h.leave(r)
		h.log.Info("failed to open the new range; it will be opened at the next start", zap.Uint64("range", uint64(r.id)), zap.Error(err))
		return nil
	}
	r.setGroup(g)
	g.Schedule()
	h.scanner.add(r, scanSoon)
	return nil
}

// enter adds a replica to the host.
func (h *Host) enter(r *Replica) error {
	defer quarantineIfDamaged(r) // quarantineDamaged may just have missed it
	return h.replicas.Add(r.shared.Load().desc, r, func() {
		h.gc.enqueue(r)
		h.leadership(r, multiraft.Status{})
	})
}

// leave removes a replica from the host. It also frees the replicas that this one was to absorb.
func (h *Host) leave(r *Replica) {
	removing := h.replicas.Remove(r.id, r, func() {
		h.gone(r.id)
		h.heat.Left(r.takeLoad())
	})
	for _, other := range removing {
		h.removeUnclaimed(other, r)
	}
}

// Accept is multiraft.Config.AcceptSnapshot. It returns a new replica for a snapshot. The snapshot's range
// must have that replica on this node, and no older replica may be in its place.
func (h *Host) Accept(s storage.RangeState) (multiraft.StateMachine, error) {
	if node, ok := s.Descriptor.NodeOf(s.Replica); !ok || node != h.cfg.Node {
		return nil, fmt.Errorf("%v has no replica %d on this node", s.Descriptor, s.Replica)
	}
	for _, r := range h.replicas.Around(s.Descriptor.Span) {
		d := r.shared.Load().desc
		if r.id == s.Descriptor.ID || d.Span.Overlaps(s.Descriptor.Span) && !s.Descriptor.Outlives(d) {
			return nil, fmt.Errorf("the replica of %v is still here", d)
		}
		if left := absorberOf(d, h.replicas); left != nil && d.Span.Overlaps(s.Descriptor.Span) && !s.Descriptor.Outlives(left) {
			return nil, fmt.Errorf("the replica of %v has yet to absorb that of %v", left, d)
		}
	}
	return machine{expectedReplica(h, s)}, nil
}

// absorberOf returns the descriptor of the local replica that may still need a frozen replica's data, or nil.
func absorberOf(d *ids.Descriptor, replicas *registry.Registry[*Replica]) *ids.Descriptor {
	if d.Frozen == nil {
		return nil
	}
	if r := replicas.Get(d.Frozen.Left); r != nil {
		if left := r.shared.Load().desc; left.Generation <= d.Frozen.Generation {
			return left
		}
	}
	return nil
}

// settleIn adds a replica to the host when its snapshot has arrived.
func (h *Host) settleIn(r *Replica, g *multiraft.Group) error {
	if err := h.enter(r); err != nil && !errors.Is(err, registry.ErrClosed) {
		return err
	}
	r.setGroup(g)
	h.described(false, r.desc)
	return nil
}

// described notifies the rest of the node that the descriptors of local replicas have changed.
func (h *Host) described(leads bool, ds ...*ids.Descriptor) {
	if h.changed != nil {
		h.changed(leads, ds...)
	}
}

// Removed is multiraft.Config.OnRemoved. It deletes a replica once a quorum of the remaining voters has applied its
// removal, or a message has arrived for its successor on this node.
func (h *Host) Removed(id ids.RangeID, replica ids.ReplicaID) {
	if r := h.replicas.Get(id); r != nil && r.replica == replica {
		h.remove(r)
	}
}

// LearnChange passes a descriptor from the directory to the local replica; see multiraft.Group.LearnChange.
func (h *Host) LearnChange(d *ids.Descriptor) {
	if g := h.groups.Group(d.ID); g != nil {
		g.LearnChange(d)
	}
}

// remove deletes a replica that no longer belongs to its range, in the background.
func (h *Host) remove(r *Replica) {
	h.replicas.BeginRemoval(r.id, r, func() {
		if err := h.discard(r); err != nil {
			h.log.Warn("failed to delete an obsolete replica from disk", zap.Uint64("range", uint64(r.id)), zap.Error(err))
		}
	})
}

// stopForAbsorb stops a replica whose data another local replica is about to take over in a merge, and then schedules
// that absorber. It does not wait, and reports whether the replica has stopped already.
func (h *Host) stopForAbsorb(r, absorber *Replica) bool {
	if r.halted.Load() {
		return true
	}
	h.replicas.BeginRemoval(r.id, r, func() {
		switch err := h.stopGroup(r.id); {
		case errors.Is(err, multiraft.ErrClosed):
			h.replicas.CancelRemoval(r.id) // its group still runs; the next start replays the merge entry
			return
		case err != nil:
			h.log.Info("the replica being merged had already stopped", zap.Uint64("range", uint64(r.id)), zap.Error(err))
		}
		r.absorber.Store(absorber)
		r.halted.Store(true)
		absorber.schedule()
		if h.replicas.Get(absorber.id) != absorber {
			h.removeUnclaimed(r, absorber)
		}
	})
	return false
}

// removeUnclaimed deletes a replica that was stopped for a merge, if its absorber was removed before it took over the
// data. The merge completes on the other nodes.
func (h *Host) removeUnclaimed(r, absorber *Replica) {
	// If r is not registered, its data were taken over, or the host is closed and the next start finds them.
	if h.replicas.Get(r.id) != r || !r.absorber.CompareAndSwap(absorber, nil) {
		return
	}
	if err := h.destroy(r); err != nil {
		h.log.Warn("failed to delete a merged replica from disk", zap.Uint64("range", uint64(r.id)), zap.Error(err))
	}
}

// finishAbsorbed removes a stopped replica whose data now belong to the absorber. Waiting requests are redirected to
// the absorber's range.
func (h *Host) finishAbsorbed(r *Replica, absorber *ids.Descriptor) {
	s := *r.shared.Load()
	s.gone = true
	r.shared.Store(&s)
	r.stop(&ids.WrongRangeError{Range: r.id, Descriptors: []*ids.Descriptor{absorber}})
	h.leave(r)
	h.log.Info("merged a replica", zap.Uint64("range", uint64(r.id)), zap.Uint64("by", uint64(absorber.ID)))
}

// Displace is multiraft.Config.Displace. A snapshot of a range replaces the state of the range's replica
// here, and the replicas of the ranges that it absorbed. Until the worker has published the new state, the
// replica is not read. The snapshot may have a smaller span, and less history.
func (h *Host) Displace(d *ids.Descriptor) (gone []ids.RangeID, err error) {
	for _, r := range h.replicas.Around(d.Span) {
		own := r.shared.Load().desc
		switch {
		case r.id == d.ID:
			r.shared.Store(&shared{desc: own, gcFloor: r.shared.Load().gcFloor, replaced: true})
			continue
		case !own.Span.Overlaps(d.Span):
			continue
		case !d.Outlives(own):
			return nil, fmt.Errorf("%v has a replica here", own)
		}
		gone = append(gone, r.id)
		if h.replicas.BeginRemoval(r.id, r, nil) {
			switch err := h.stopGroup(r.id); {
			case errors.Is(err, multiraft.ErrClosed):
				h.replicas.CancelRemoval(r.id)
				return nil, err
			case err != nil:
				h.log.Info("the displaced replica had already stopped", zap.Uint64("range", uint64(r.id)), zap.Error(err))
			}
			h.finishAbsorbed(r, d)
			continue
		}
		if err := h.replicas.AwaitRemoval(r.id); err != nil {
			return nil, err
		}
	}
	if len(gone) == 0 {
		return nil, nil
	}
	born, err := h.Displace(d) // a replica may have applied a split before it stopped
	return slices.Compact(slices.Sorted(slices.Values(append(gone, born...)))), err
}

func (h *Host) discard(r *Replica) error {
	if err := h.stopGroup(r.id); err != nil {
		h.replicas.CancelRemoval(r.id)
		return err
	}
	return h.destroy(r)
}

// destroy frees the data of a stopped replica.
func (h *Host) destroy(r *Replica) error {
	// No worker runs the replica any more, so publish here that it is gone. Readers check that after they have read.
	s := *r.shared.Load()
	s.gone = true
	r.shared.Store(&s)
	r.stop(r.closing())
	span := s.desc.Span
	own, there, err := h.engine.Range(r.id)
	if there {
		span = own.Descriptor.Span // the replica may not have been told of the last snapshot
	}
	if err == nil {
		err = h.engine.EraseRange(r.id, r.replica, span)
	}
	h.leave(r)
	h.log.Info("removed a replica", zap.Uint64("range", uint64(r.id)), zap.Uint64("replica", uint64(r.replica)))
	return err
}
