package memberlist

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/peer/rejection"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// ErrRemoved means that the stored list has this node's own removal.
var ErrRemoved = errors.New("this node was removed")

// Config connects a Keeper to its node.
type Config struct {
	Self ids.NodeID
	// Replica returns the view of the local placement replica, and Quorum a linearizable one.
	Replica func() placement.Membership
	Quorum  func(context.Context) (placement.Membership, error)
	// Save stores a list durably, and Changed is called once it is in effect. Their calls never overlap.
	Save    func(*List) error
	Changed func(*List)
	// A peer that is Alive when it is removed stays accepted for DrainTime.
	Alive     func(ids.NodeID) bool
	DrainTime time.Duration
}

// Keeper has a node's current list, and keeps it up to date. Only the methods that take a context block.
type Keeper struct {
	cfg      Config
	state    atomic.Pointer[state]
	updating chan struct{} // a semaphore
	offers   chan []byte
	wake     chan struct{}
}

type state struct {
	list *List
	// rejected has the removed and the declared nodes, with the end of their DrainTime. Every message consults it.
	rejected map[ids.NodeID]time.Time
}

// NewKeeper starts from a stored list.
func NewKeeper(cfg Config, stored *List) *Keeper {
	k := &Keeper{cfg: cfg, updating: make(chan struct{}, 1), offers: make(chan []byte, 1), wake: make(chan struct{}, 1)}
	k.publish(stored, false)
	return k
}

// List returns the current list, which can be arbitrarily stale.
func (k *Keeper) List() *List { return k.state.Load().list }

// Index returns the index of the current list.
func (k *Keeper) Index() uint64 { return k.List().Index }

// Encoded returns the current list for a peer's Offer.
func (k *Keeper) Encoded() []byte {
	data, _ := json.Marshal(k.List()) // numbers and strings always marshal
	return data
}

// Rejects reports whether this node must exchange nothing with a peer.
func (k *Keeper) Rejects(peer ids.NodeID) bool {
	from, ok := k.state.Load().rejected[peer]
	return ok && !time.Now().Before(from)
}

// GaveUp reports whether a node is removed, or was declared lost by a recovery that has rebuilt the placement group if it
// had to. Until then, a rolled-back replica must not restore the group's quorum: it would issue revisions again.
func (k *Keeper) GaveUp(id ids.NodeID) bool {
	l := k.List()
	return gone(l.Node(id)) || k.Rejects(id) && !slices.ContainsFunc(l.Voters, k.Rejects)
}

// Check returns the rejection of a peer that is removed, or has another disk than the member.
func (k *Keeper) Check(peer ids.NodeID, disk uint64) error {
	rejects := k.Rejects(peer)
	l := k.List()
	switch n := l.Node(peer); {
	case slices.Contains(l.Declared, peer):
		return rejection.Errorf(rejection.Fenced, "pontoon: node %v was declared lost by pontoon range recover", peer)
	case rejects, gone(n) && n.DiskID != disk:
		return rejection.New(&pontoonpb.Rejection{Reason: rejection.Removed, Lineage: 1 + l.Lineage},
			fmt.Sprintf("pontoon: node %v %s was removed from the cluster", peer, n.Name))
	case n.DiskID != 0 && n.DiskID != disk:
		return catalog.DiskError(peer, n.Name, n.DiskID, disk)
	}
	return nil
}

// Committed reports whether a peer's rejection of this node comes from this node's own placement group. Both sides of a
// split may have been recovered equally often, but neither has the other's nodes as members.
func (k *Keeper) Committed(by ids.NodeID, r *pontoonpb.Rejection) bool {
	l := k.List()
	return r.GetReason() == rejection.Removed && r.GetLineage() == 1+l.Lineage && l.Has(by)
}

// Offer passes a peer's list to Run. If that is busy, the list is dropped, and fetched again.
func (k *Keeper) Offer(encoded []byte) {
	select {
	case k.offers <- encoded:
	default:
	}
}

// Wake makes Run read the local replica.
func (k *Keeper) Wake() { tasks.Signal(k.wake) }

// Run stores the newer lists of the local replica and of peers. It returns ErrRemoved, a disk's error, or that of ctx.
func (k *Keeper) Run(ctx context.Context) (err error) {
	for err == nil && !gone(k.List().Node(k.cfg.Self)) {
		select {
		case <-k.wake:
			err = k.ReadReplica(ctx)
		case encoded := <-k.offers:
			err = k.adoptOffer(ctx, encoded)
		case <-ctx.Done():
			err = ctx.Err()
		}
	}
	if err != nil {
		return err
	}
	return ErrRemoved
}

// ReadReplica stores the list of the local replica, if that is newer.
func (k *Keeper) ReadReplica(ctx context.Context) error {
	next := Of(k.cfg.Replica())
	unknown := func(n placement.NodeInfo) bool { return !slices.Equal(n.PeerURLs, next.Node(n.ID).PeerURLs) }
	return k.adoptOwn(ctx, next, func(l *List) bool {
		// 0.5.0 stored no index, and may have had its addresses from a replica that was ahead of this one.
		return next.Index > l.Index && (l.Index > 0 || next.Lineage > l.Lineage || !slices.ContainsFunc(l.Members(), unknown))
	})
}

// Refresh reads the list linearizably, and returns it once the stored one is at least as new.
func (k *Keeper) Refresh(ctx context.Context) (*List, error) {
	m, err := k.cfg.Quorum(ctx)
	if err != nil {
		return nil, err
	}
	next := Of(m)
	return next, k.adoptOwn(ctx, next, func(l *List) bool { return next.Index > l.Index })
}

// Fence declares nodes lost. When it returns, these and all removed nodes are rejected, without a DrainTime.
func (k *Keeper) Fence(ctx context.Context, lost []ids.NodeID) error {
	return k.update(ctx, false, func(l *List) *List { return l.Without(nil, lost) })
}

// Save calls Config.Save with the current list, for a node that stores other state with it.
func (k *Keeper) Save(ctx context.Context) error {
	return k.exclusively(ctx, func() error { return k.cfg.Save(k.List()) })
}

// adoptOwn stores a list of this node's own placement group if it is newer, and its removals in any case.
func (k *Keeper) adoptOwn(ctx context.Context, next *List, newer func(than *List) bool) error {
	return k.update(ctx, true, func(l *List) *List {
		if newer(l) {
			return l.followedBy(next)
		}
		return l.Without(next.Removed(), nil)
	})
}

func (k *Keeper) adoptOffer(ctx context.Context, encoded []byte) error {
	return k.update(ctx, true, func(l *List) *List {
		if next := (&List{}); json.Unmarshal(encoded, next) == nil && l.leadsTo(next) {
			return l.followedBy(next)
		}
		return l
	})
}

func (k *Keeper) update(ctx context.Context, drain bool, change func(*List) *List) error {
	return k.exclusively(ctx, func() error {
		old := k.List()
		l := change(old)
		if reflect.DeepEqual(l, old) {
			k.publish(old, drain)
			return nil
		}
		if err := k.cfg.Save(l); err != nil {
			return fmt.Errorf("failed to store the member list: %w", err)
		}
		k.publish(l, drain)
		k.cfg.Changed(l)
		k.Wake() // Run looks for this node's removal
		return nil
	})
}

func (k *Keeper) exclusively(ctx context.Context, f func() error) error {
	select {
	case k.updating <- struct{}{}:
		defer func() { <-k.updating }()
		return f()
	case <-ctx.Done():
		return ctx.Err()
	}
}

// publish puts a list into effect. Without drain, every DrainTime ends.
func (k *Keeper) publish(l *List, drain bool) {
	rejected := map[ids.NodeID]time.Time{}
	for _, id := range slices.Concat(l.Removed(), l.Declared) {
		var from time.Time
		if drain && !slices.Contains(l.Declared, id) {
			var known bool
			if from, known = k.state.Load().rejected[id]; !known && k.cfg.Alive(id) {
				from = time.Now().Add(k.cfg.DrainTime)
			}
		}
		rejected[id] = from
	}
	delete(rejected, k.cfg.Self)
	k.state.Store(&state{l, rejected})
}
