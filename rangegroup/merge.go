package rangegroup

import (
	"bytes"
	"context"
	"fmt"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/registry"
	"github.com/pontoon-kv/pontoon/rangegroup/pipeline"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// A merge gives a range the keys of its right neighbour, which then ceases to exist. Both have replicas on
// the same nodes, so that the data are there already. The node that drives the merge goes from range to
// range:
//
//	left [a,m) gen 4                       right [m,z) gen 6
//	  │                                      │ Freeze: serves nothing from its append on
//	  │                                      │ gen 7, frozen for (left, 4), and nothing after it in the log
//	  │                                      │ each replica: has applied that, on its disk
//	  │ Absorb: gen 4 → 8, [a,z)             │
//	  │ on each node, as it is applied: ─────┼─► the right replica's group and Raft state go, its data stay
//
// The log of the left range decides, by its generation. Absorb and Refuse take effect only in the generation that
// identifies the merge, and each ends that generation. So there is exactly one outcome. A node that wants to know it
// has to make the left range refuse. A frozen range thaws only after that. If the driver is silent, the nodes with
// replicas of the frozen range ask (Deps.Frozen).
//
// If the left range ends where the right one begins, that does not prove that the merge failed. The left
// range may have absorbed the right one, and may have been split there again. So a descriptor says since
// which generation it has each boundary.
const (
	// mergeBehindMax is how many entries a replica may miss when its range is to be frozen. All replicas have
	// to get everything before the merge goes on.
	mergeBehindMax = 100
	// mergePatience is how long a range stays frozen before its leader's node asks for the outcome of the merge, and
	// the interval at which it asks again. The other nodes ask only once in followersTurn intervals.
	mergePatience = time.Second
	followersTurn = 4
)

// frozen reports whether the range serves nothing, because it waits for the outcome of a merge.
func (r *Replica) frozen() bool { return r.desc.Frozen != nil }

// Mergeable returns an error unless two ranges can be merged.
func Mergeable(left, right *ids.Descriptor) error {
	refuse := func(why string) error {
		return status.Errorf(codes.FailedPrecondition, "pontoon: failed to merge %v and %v: %s", left, right, why)
	}
	both := *left
	both.Span.End = right.Span.End
	switch {
	case left.ID == ids.PlacementRange || right.ID == ids.PlacementRange || !bytes.Equal(left.Span.End, right.Span.Start),
		left.EndSince != right.StartSince: // one descriptor is older than the last merge of the two
		return refuse("they are not adjacent")
	case both.Validate() != nil:
		return refuse("one holds user keys, the other system keys")
	case len(left.Replicas) != len(right.Replicas):
		return refuse("their replicas are not on the same nodes")
	}
	for _, rep := range left.Replicas {
		other, ok := right.On(rep.Node)
		switch {
		case !ok:
			return refuse("their replicas are not on the same nodes")
		case rep.Learner || rep.Leaving || other.Learner || other.Leaving:
			return refuse("their replicas are being moved")
		}
	}
	return nil
}

// checkFreeze refuses to freeze a range that would stay frozen for long.
func checkFreeze(g group, d *ids.Descriptor, self ids.ReplicaID, op *pontoonpb.FreezeRequest) error {
	left := wire.DescriptorFromProto(op.Left)
	if left == nil {
		return status.Error(codes.InvalidArgument, "pontoon: the merge has no left range")
	}
	if err := Mergeable(left, d); err != nil {
		return err
	}
	for _, rep := range d.Replicas {
		if rep.Replica == self {
			continue
		}
		if behind, ok := g.Behind(rep.Replica); !ok || behind > mergeBehindMax {
			return errNotNow(d.ID, fmt.Sprintf("its replica on node %v is lagging", rep.Node))
		}
	}
	return nil
}

func checkAbsorb(d *ids.Descriptor, op *pontoonpb.AbsorbRequest) error {
	right := wire.DescriptorFromProto(op.Right)
	if right == nil || right.Frozen == nil || *right.Frozen != (ids.Merge{Left: d.ID, Generation: d.Generation}) {
		return status.Errorf(codes.FailedPrecondition, "pontoon: %v is not frozen for range %d", right, d.ID)
	}
	return Mergeable(d, right)
}

// checkReplicasExist rejects an Absorb unless all replicas are known to exist. A node without one drops its
// frozen replica of the right range (see leftBehind), and could not apply the entry after an earlier snapshot.
func checkReplicasExist(g group, d *ids.Descriptor, self ids.ReplicaID) error {
	for _, rep := range d.Replicas {
		if _, ok := g.Behind(rep.Replica); !ok && rep.Replica != self {
			return errNotNow(d.ID, fmt.Sprintf("its replica on node %v is lagging", rep.Node))
		}
	}
	return nil
}

// checkThaw rejects a Thaw that belongs to a different merge than the one that the range is frozen for.
func checkThaw(d *ids.Descriptor, op *pontoonpb.ThawRequest) error {
	m := ids.Merge{Left: ids.RangeID(op.Merge.GetLeft()), Generation: ids.Generation(op.Merge.GetGeneration())}
	if *d.Frozen != m {
		return status.Errorf(codes.FailedPrecondition, "pontoon: %v is frozen for another merge", d)
	}
	return nil
}

// acceptRefuse answers with the outcome of a merge, once that cannot change any more. If the range has a
// newer generation than the merge, its applied state is enough for that, because generations only rise.
// Otherwise the merge may still happen, so the refusal has to go into the log.
func (r *Replica) acceptRefuse(g group, l *lead, p *pipeline.Proposal, op *pontoonpb.RefuseRequest) {
	d, asked := r.desc, ids.Generation(op.Generation)
	reply := &pontoonpb.ChangeReply{Ranges: wire.DescriptorsToProto([]*ids.Descriptor{d})}
	ends := bytes.Equal(d.Span.End, op.Boundary)
	switch {
	case bytes.Compare(d.Span.Start, op.Boundary) >= 0 || !ends && !d.Span.Contains(op.Boundary):
		r.finish(p, nil, r.wrongRange())
	case d.Generation > asked:
		reply.Absorbed = !ends || d.EndSince > asked
		r.finish(p, reply, nil)
	case d.Generation < asked || !ends || !l.pipeline.Ready() || l.change != nil || l.transfer != 0:
		r.finish(p, nil, errNotNow(r.id, "another change is in progress"))
	default:
		l.change = &change{p: p, by: r.host.now().Add(changeWait)}
		r.maybeChange(g, l)
	}
}

// applyMerge applies an entry of a merge. If the entry does not fit the range's generation, it has no effect,
// on any replica.
func (r *Replica) applyMerge(b *storage.Batch, m *pontoonpb.RangeChange) error {
	d := *r.desc
	d.Generation++
	var asked uint64
	switch k := m.Kind.(type) {
	case *pontoonpb.RangeChange_Freeze:
		asked = k.Freeze.Generation
		d.Frozen = &ids.Merge{Left: ids.RangeID(k.Freeze.Left.GetId()), Generation: ids.Generation(k.Freeze.Left.GetGeneration())}
	case *pontoonpb.RangeChange_Thaw:
		asked = k.Thaw.Generation
		d.Frozen = nil
	case *pontoonpb.RangeChange_Refuse:
		asked = k.Refuse.Generation
	case *pontoonpb.RangeChange_Absorb:
		if absorbs(r.desc, k.Absorb) {
			return r.applyAbsorb(b, k.Absorb)
		}
		return nil
	}
	if asked == uint64(r.desc.Generation) {
		r.desc = &d
		b.SetDescriptor(r.id, &d, r.conf)
		r.outcome = outcomeOfChange{ranges: []*ids.Descriptor{&d}}
	}
	return nil
}

func absorbs(d *ids.Descriptor, op *pontoonpb.AbsorbRequest) bool {
	return op.Generation == uint64(d.Generation)
}

// applyAbsorb gives the range the data of its neighbour's replica on this node. That replica has stopped, and
// has everything that its range had when it froze: it confirmed that before the entry was made.
func (r *Replica) applyAbsorb(b *storage.Batch, op *pontoonpb.AbsorbRequest) error {
	right := wire.DescriptorFromProto(op.Right)
	other := r.host.replicas.Get(right.ID)
	switch {
	case other == nil:
		return fmt.Errorf("%v is being merged but has no replica on this node", right)
	case other.desc.Generation != right.Generation || other.applied.Index < op.Index:
		return fmt.Errorf("%v is being merged, frozen at index %d; its local replica is %v at index %d",
			right, op.Index, other.desc, other.applied.Index)
	}
	d := *r.desc
	d.Span.End, d.EndSince = right.Span.End, right.EndSince
	d.Generation = max(d.Generation, right.Generation) + 1
	r.desc = &d
	r.outcome = outcomeOfChange{ranges: []*ids.Descriptor{&d}, moved: true, absorbed: other}
	r.applied.GCFloor = max(r.applied.GCFloor, ids.Revision(op.GcFloor))
	r.applied.MaxRevision = max(r.applied.MaxRevision, ids.Revision(op.MaxRevision))
	r.applied.Mark = max(r.applied.Mark, other.applied.Mark)
	r.applied.AuthFence = max(r.applied.AuthFence, other.applied.AuthFence)
	r.written.skipTo(other.applied.MaxRevision)
	b.SetDescriptor(r.id, &d, r.conf)
	if other != nil {
		r.applied.Collected = min(r.applied.Collected, other.applied.Collected)
		if stats := r.stats.table.Load(); stats != nil {
			stats.Absorb(other.stats.table.Load())
			stats.Resume(r.applied.Collected, r.applied.GCFloor)
		}
		b.DissolveRange(right.ID, other.replica)
		if other.quarantined.Load() {
			b.SetQuarantined(r.id, r.replica)
			r.quarantine()
		}
	}
	return nil
}

// waitsForNeighbour reports whether an entry absorbs a replica that has not stopped yet. That replica is
// asked to stop. When it has, this one gets a turn.
func (r *Replica) waitsForNeighbour(e *raftpb.Entry) bool {
	if !solitary(e) || e.GetType() != raftpb.EntryNormal {
		return false
	}
	m := &pontoonpb.RangeChange{}
	if err := proto.Unmarshal(e.GetData()[1:], m); err != nil || m.GetAbsorb() == nil || !absorbs(r.desc, m.GetAbsorb()) {
		return false
	}
	other := r.host.replicas.Get(ids.RangeID(m.GetAbsorb().GetRight().GetId()))
	return other != nil && !r.host.stopForAbsorb(other, r)
}

// watchFrozen periodically reports a frozen replica to Deps.Frozen, until its generation changes.
func (r *Replica) watchFrozen(d *ids.Descriptor, turn int) {
	h := r.host
	h.replicas.After(mergePatience, func() {
		if s := r.shared.Load(); s.gone || s.desc.Generation != d.Generation {
			return
		}
		if h.frozen != nil && (turn%followersTurn == 0 || r.raft().Role == multiraft.Leader) {
			h.frozen(d)
		}
		r.watchFrozen(d, turn+1)
	})
}

// Absorbed reports that a merge has happened. If the local replica of the right range is frozen for that merge, it
// stops serving.
func (h *Host) Absorbed(id ids.RangeID, m ids.Merge) error {
	r := h.replicas.Get(id)
	if r == nil {
		return nil
	}
	if d := r.shared.Load().desc; d.Frozen == nil || *d.Frozen != m {
		return nil
	}
	return h.leftBehind(r, m)
}

// Outlived reports that the range with the descriptor by has absorbed the range of a local replica, directly or through
// several merges. If that replica is not frozen, it was removed from its range before the merge, and is deleted.
func (h *Host) Outlived(id ids.RangeID, by *ids.Descriptor) error {
	r := h.replicas.Get(id)
	if r == nil {
		return nil
	}
	d := r.shared.Load().desc
	switch {
	case !by.Outlives(d):
		return nil
	case d.Frozen == nil:
		h.remove(r)
		return nil
	}
	return h.leftBehind(r, *d.Frozen)
}

// leftBehind ends the service of a frozen replica whose range was absorbed. In most cases, this node's
// replica of the left range learns of that, too, and takes the data over. If there is no such replica, the
// data are not needed and are removed.
func (h *Host) leftBehind(r *Replica, m ids.Merge) error {
	left, there, err := h.engine.Range(m.Left)
	switch {
	case err != nil:
		return err
	case !there || left.Descriptor.Generation > m.Generation:
		h.remove(r)
		return nil
	}
	turn, _ := r.inbox.push(event{run: func(r *Replica) { // fails the requests that wait at this replica
		if r.serving() != nil {
			r.fence(&ids.WrongRangeError{Range: r.id})
		}
	}})
	if turn {
		r.schedule()
	}
	return nil
}

// awaitFrozen returns once the local replica of a frozen range has, on disk, everything that the range had
// when it froze.
func (h *Host) awaitFrozen(ctx context.Context, id ids.RangeID, op *pontoonpb.AwaitFrozenRequest) error {
	r := h.replicas.Get(id)
	if r == nil {
		return &ids.WrongRangeError{Range: id}
	}
	if err := r.waits.wait(ctx, op.Index); err != nil {
		return err
	}
	if r.shared.Load().gone {
		return &ids.WrongRangeError{Range: id}
	}
	b := h.engine.NewBatch()
	defer b.Close()
	return b.Commit(true)
}

// handleAwaitFrozen serves AwaitFrozen to another node.
func (h *Host) handleAwaitFrozen(call *pontoonpb.RangeCall, reply func([]byte, error)) {
	op := &pontoonpb.AwaitFrozenRequest{}
	if err := proto.Unmarshal(call.Request, op); err != nil {
		reply(nil, malformed("request in range call", err))
		return
	}
	h.AwaitFrozen(ids.RangeID(call.RangeId), op, func(err error) { replyMessage(&pontoonpb.ChangeReply{}, err, reply) })
}

// AwaitFrozen asks the local replica of a frozen range to confirm that it has, on disk, everything that the
// range had when it froze. done is called exactly once.
func (h *Host) AwaitFrozen(id ids.RangeID, op *pontoonpb.AwaitFrozenRequest, done func(error)) {
	started := h.replicas.Go(func() {
		ctx, cancel := context.WithTimeout(context.Background(), mergePatience)
		defer cancel()
		done(h.awaitFrozen(ctx, id, op))
	})
	if !started {
		done(registry.ErrClosed)
	}
}
