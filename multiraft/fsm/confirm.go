package fsm

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/retry"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
)

// A bootstrapRecord is one initial member's durable proposal for a new group. Its replica has no Raft state, and so cannot
// vote, until it has seen a matching proposal of every founder, or an agreement that includes its own.
//
// A founder that loses its disk proposes again with another nonce. If the group has ever had a quorum, some other
// founder responds with an agreement that lacks this nonce. And the nonces make up the group's origin, so replicas
// that have collected different ones ignore each other.
type bootstrapRecord struct {
	Members  []NodeID // sorted
	Seed     seed
	Nonce    uint64
	Campaign bool
	// Erased is the greatest replica ID that this founder has used under the group's ID; once agreed, that any has.
	Erased ids.ReplicaID
	// Nonces has those of all founders once they have agreed.
	Nonces []uint64 `json:",omitempty"`
}

func (f *bootstrapRecord) agreed() bool { return f.Nonces != nil }

func (f *bootstrapRecord) origin() (origin uint64) {
	for _, nonce := range f.Nonces {
		origin ^= nonce
	}
	return origin>>1 | 1
}

// resumeBootstraps continues to wait for the groups that were unconfirmed when the node stopped.
func (n *Node) resumeBootstraps() error {
	for id, f := range n.bootstrapRecords.all {
		if f.agreed() {
			continue
		}
		switch erased, err := n.engine.Tombstone(ids.RangeID(id)); {
		case err != nil:
			return err
		case n.replica(id) != nil || erased != f.Erased: // version 0.4.0 has created a replica during a rollback
			if err := n.bootstrapRecords.delete(id); err != nil {
				return err
			}
		default:
			r := n.newReplica(id)
			n.replicas.Store(id, r)
			r.load()
			r.awaitFounders(f)
		}
	}
	return nil
}

// awaitFounders starts the replica, in the background, once the founders agree.
func (r *replica) awaitFounders(own *bootstrapRecord) {
	n := r.node
	r.unconfirmed.Store(new(fmt.Errorf("%w: waiting for nodes %v", ErrUnconfirmed, own.Members)))
	n.tasks.Run(func(context.Context) {
		agreement, err := r.pollFounders(own)
		superseded := errors.Is(err, errSuperseded)
		err = n.exclusively(r.ctx, r.store.id, func() error {
			switch {
			case r.ctx.Err() != nil:
				return nil
			case superseded:
				return n.erase(r, "the group exists already, and its leader will send a snapshot")
			}
			return r.bootstrap(agreement)
		})
		if err != nil && r.ctx.Err() == nil {
			r.log().Error("failed to start a confirmed group", zap.Error(err))
			r.cancel(fmt.Errorf("%w: %w", ErrStopped, err))
		}
	})
}

// errSuperseded means that a quorum has started the group without confirmation, as version 0.8.0 does by default, and
// counts this node as a member. No agreement will ever come, and the proposal would keep out the leader's snapshot.
var errSuperseded = errors.New("the group has started without confirmation")

// pollFounders returns the agreement. It fails with errSuperseded, or once the replica's context has ended.
func (r *replica) pollFounders(own *bootstrapRecord) (*bootstrapRecord, error) {
	select {
	case <-r.node.connected:
	case <-r.ctx.Done():
	}
	timeout := r.node.cfg.ElectionTimeout
	backoff, start, logged := retry.Backoff{Min: timeout / 20, Max: timeout}, time.Now(), ""
	for delay := backoff.Min; r.ctx.Err() == nil; delay = backoff.Next(delay) {
		agreement, err := r.askFounders(own)
		if err == nil || errors.Is(err, errSuperseded) {
			return agreement, err
		}
		r.unconfirmed.Store(new(fmt.Errorf("%w: %w", ErrUnconfirmed, err)))
		if time.Since(start) > connectTimeouts*timeout && err.Error() != logged && r.ctx.Err() == nil {
			logged = err.Error()
			r.log().Warn("a new group is waiting for its initial members", zap.Error(err))
		}
		select {
		case <-time.After(delay):
		case <-r.recheck:
		case <-r.ctx.Done():
		}
	}
	return nil, r.ctx.Err()
}

// askFounders returns the agreement, or what prevents it.
func (r *replica) askFounders(own *bootstrapRecord) (*bootstrapRecord, error) {
	agreement := *own
	var obstacles []error
	for _, node := range own.Members {
		p := r.node.probe(r.ctx, node, r.store.id, query{})
		if f := p.BootstrapRecord; f != nil && slices.Contains(f.Nonces, own.Nonce) {
			agreement.Nonces, agreement.Erased = f.Nonces, f.Erased
			return &agreement, nil
		}
		if own.supersededBy(p, r.node.cfg.ID) {
			return nil, errSuperseded
		}
		if err := own.check(p); err != nil {
			obstacles = append(obstacles, fmt.Errorf("node %d %w", node, err))
			continue
		}
		agreement.Nonces, agreement.Erased = append(agreement.Nonces, p.BootstrapRecord.Nonce), max(agreement.Erased, p.BootstrapRecord.Erased)
	}
	return &agreement, errors.Join(obstacles...)
}

// supersededBy reports whether a founder has an unconfirmed group that lists self. A restored backup is never given up for one.
func (f *bootstrapRecord) supersededBy(p report, self NodeID) bool {
	restored := f.Seed.Index > 1
	if restored || p.Descriptor == nil {
		return false
	}
	_, listed := p.Descriptor.On(ids.NodeID(self))
	return listed && !stampOf(p.Descriptor).confirmed()
}

// check returns why a founder's report does not confirm the proposal.
func (f *bootstrapRecord) check(p report) error {
	const remedy = "on the node that is wrong, call DiscardReplica and repeat the call"
	const startOver = "call DiscardReplica on all members, and create the group under another ID"
	switch theirs := p.BootstrapRecord; {
	case !p.reached:
		return errors.New("is unreachable")
	case p.Descriptor != nil:
		return errors.New("has started the group without this replica: on its leader, call RemoveReplica and AddReplica for this node; " +
			"if that was a mistake, " + startOver)
	case (theirs == nil || theirs.agreed()) && p.Erased != 0 && f.Seed.Index == 1:
		return errors.New("has erased a replica with this ID, so CreateGroup does nothing there: " + startOver)
	case theirs == nil || theirs.agreed():
		return errors.New("has not created or restored the group")
	case !slices.Equal(theirs.Members, f.Members):
		return fmt.Errorf("has the members %v, expected %v: %s", theirs.Members, f.Members, remedy)
	case theirs.Seed != f.Seed:
		return errors.New("has a different initial state or backup: " + remedy)
	}
	return nil
}
