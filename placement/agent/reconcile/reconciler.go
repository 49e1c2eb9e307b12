package reconcile

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/placement/inventory"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
)

const (
	// The pause after a pass is at least restMin. It grows with the pass's work, so that a node with many replicas
	// uses no greater share of its own CPU or the placement leader's.
	restMin        = 2 * time.Second
	restPerReplica = 500 * time.Microsecond
	restPerLookup  = 2 * time.Millisecond
	// kickSpeedup is the factor by which kicks can shorten that pause.
	kickSpeedup = 5
	// lookupsMax limits the ranges of one lookup, so that a pass makes progress even if a later call times out.
	lookupsMax  = 1024
	callTimeout = 5 * time.Second
)

// Replica is a replica on this node.
type Replica struct {
	Desc    *ids.Descriptor
	ID      ids.ReplicaID
	Stopped bool
	Leader  ids.NodeID // 0 if unknown
	Applied uint64
}

// Replicas are the replicas on this node, including that of the placement group. Hosts implements it.
type Replicas interface {
	All() []Replica
	Get(ids.RangeID) (Replica, bool)
	// Delete starts to delete a replica. It has no effect on a successor.
	Delete(ids.RangeID, ids.ReplicaID)
	// Outlived is rangegroup.Host.Outlived.
	Outlived(id ids.RangeID, by *ids.Descriptor) error
	// LearnChange is multiraft.Group.LearnChange.
	LearnChange(*ids.Descriptor)
}

// Directory is the part of placement.Client that reads the range directory.
type Directory interface {
	Listing(ctx context.Context, digest uint64) (*pontoonpb.ReplicaListing, error)
	Lookup(context.Context, []ids.Span) ([]*ids.Descriptor, error)
	Range(context.Context, ids.RangeID) (*ids.Descriptor, error)
}

// Config has the dependencies of a Reconciler.
type Config struct {
	Replicas  Replicas
	Directory Directory
	// Learn updates the node's routes, so that the requests and feeds of a deleted replica find its successor.
	Learn func(...*ids.Descriptor)
	// Recovering reports whether the node takes part in an unfinished `range recover`.
	Recovering func() bool
	Logger     *zap.Logger
}

// Reconciler compares a node's replicas with the directory. It is safe for concurrent use.
type Reconciler struct {
	cfg      Config
	kick     chan struct{}
	failures failures
}

// New returns a reconciler that does nothing until Run.
func New(cfg Config) *Reconciler { return &Reconciler{cfg: cfg, kick: make(chan struct{}, 1)} }

// Kick requests an early pass, because a replica may be obsolete or stopped. It does not block.
func (r *Reconciler) Kick() { tasks.Signal(r.kick) }

// Observe requests an early pass if a descriptor from any source suggests that the local replica is obsolete.
func (r *Reconciler) Observe(d *ids.Descriptor) {
	if own, ok := r.cfg.Replicas.Get(d.ID); ok && own.removedIn(d) {
		r.Kick()
	}
}

// removedIn reports whether a descriptor of the replica's range proves its removal. The generations are equal if the
// replica has applied its own removal.
func (r Replica) removedIn(d *ids.Descriptor) bool {
	_, listed := d.NodeOf(r.ID)
	return !listed && d.Generation >= r.Desc.Generation
}

// Run makes passes until the context ends.
func (r *Reconciler) Run(ctx context.Context) {
	for {
		rest, err := r.pass(ctx)
		if err != nil && ctx.Err() == nil {
			r.cfg.Logger.Info("failed to reconcile the replicas with the range directory; will retry", zap.Error(err))
		}
		if !r.wait(ctx, max(rest, restMin)) {
			return
		}
	}
}

// wait pauses between two passes. It returns false if the context has ended.
func (r *Reconciler) wait(ctx context.Context, rest time.Duration) bool {
	began := time.Now()
	select {
	case <-ctx.Done():
		return false
	case <-time.After(rest):
		return true
	case <-r.kick:
		return clock.Sleep(ctx, rest/kickSpeedup-time.Since(began))
	}
}

// pass reconciles all replicas once, and returns the pause that its work calls for.
func (r *Reconciler) pass(ctx context.Context) (rest time.Duration, err error) {
	local := r.cfg.Replicas.All()
	r.failures.noteLocal(local)
	rest = time.Duration(len(local)) * restPerReplica
	var digest inventory.Digest
	for _, own := range local {
		digest.Add(own.Desc.ID, own.Desc.Generation)
	}
	call, cancel := context.WithTimeout(ctx, callTimeout)
	listing, err := r.cfg.Directory.Listing(call, uint64(digest))
	cancel()
	if err != nil {
		return rest, err
	}
	suspects, missing := compare(local, listing)
	r.failures.noteMissing(missing)
	rest += time.Duration(len(suspects)) * restPerLookup
	slices.SortFunc(suspects, func(a, b *ids.Descriptor) int { return compareStart(a, b.Span.Start) })
	for chunk := range slices.Chunk(suspects, lookupsMax) {
		if err := r.resolve(ctx, chunk); err != nil {
			return rest, err
		}
	}
	return rest, nil
}

// compare returns the local descriptors that may be outdated, and the listed voters that the node lacks.
func compare(local []Replica, l *pontoonpb.ReplicaListing) (suspects []*ids.Descriptor, missing []replicaKey) {
	if l.GetSame() {
		return nil, nil
	}
	unconfirmed := make(map[ids.RangeID]Replica, len(local))
	for _, own := range local {
		unconfirmed[own.Desc.ID] = own
	}
	for i, listed := range l.GetRanges() {
		id, generation, voter := ids.RangeID(listed), ids.Generation(l.Generations[i]), ids.ReplicaID(l.Voters[i])
		switch own, here := unconfirmed[id]; {
		case here && own.Desc.Generation >= generation:
			delete(unconfirmed, id)
		case voter != 0 && voter != own.ID:
			missing = append(missing, replicaKey{id, voter})
		}
	}
	for _, own := range unconfirmed {
		suspects = append(suspects, own.Desc)
	}
	return suspects, missing
}

func compareStart(d *ids.Descriptor, key []byte) int { return bytes.Compare(d.Span.Start, key) }

// resolve looks up local descriptors, which are in key order, and acts on what the directory has instead.
func (r *Reconciler) resolve(ctx context.Context, suspects []*ids.Descriptor) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	var starts []ids.Span
	for _, own := range suspects {
		if own.ID != ids.PlacementRange {
			// A range's start key never changes, so it finds the range, or the one that absorbed it.
			starts = append(starts, ids.Span{Start: own.Span.Start, End: ids.Next(own.Span.Start)})
		} else if d, err := r.cfg.Directory.Range(ctx, own.ID); err != nil {
			return err
		} else if d != nil {
			r.apply(d)
		}
	}
	// A recovery undoes a merge that no survivor has in its log, and tells the directory last. Until then, the frozen
	// replica looks absorbed, but may have the only copy of its keys.
	recovering := r.cfg.Recovering()
	mayRevive := func(own *ids.Descriptor) bool { return own.Frozen != nil && (recovering || r.cfg.Recovering()) }
	found, err := r.cfg.Directory.Lookup(ctx, starts)
	if err != nil {
		return err
	}
	r.cfg.Learn(found...)
	for _, d := range found {
		i, _ := slices.BinarySearchFunc(suspects, d.Span.Start, compareStart)
		for ; i < len(suspects) && d.Span.Contains(suspects[i].Span.Start); i++ {
			// The placement group's span is on its own engine, so no range can have absorbed it.
			if own := suspects[i]; own.ID == d.ID {
				r.apply(d)
			} else if own.ID != ids.PlacementRange && d.Outlives(own) && !mayRevive(own) {
				err = errors.Join(err, r.cfg.Replicas.Outlived(own.ID, d))
			}
		}
	}
	return err
}

// apply acts on the directory's descriptor of a range. It reads the replica again, because a successor or a recovery
// may have replaced it during the lookup.
func (r *Reconciler) apply(d *ids.Descriptor) {
	own, here := r.cfg.Replicas.Get(d.ID)
	switch {
	case !here:
	case !own.removedIn(d), d.ID == ids.PlacementRange && !own.Stopped:
		r.cfg.Replicas.LearnChange(d)
	default:
		r.cfg.Replicas.Delete(d.ID, own.ID)
	}
}
