package rangegroup

import (
	"fmt"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/logentry"
	"github.com/pontoon-kv/pontoon/rangegroup/pipeline"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// This file handles changes of the range itself: of its bounds (split.go, merge.go) or of its replicas (replicas.go).
// The leader makes one change at a time, and refuses others meanwhile. A request for a change names the generation of
// the range that its sender knows. If that is outdated, it is refused, and the sender refreshes its descriptor.
//
//	accepted ──no locks, pipeline empty──► appended ──► applied: another descriptor, answered
//	    └────────── not in time ─────────► refused
//
// A change that gives keys away, or gets some, waits first until the pipeline is empty. From its append on, the leader
// serves nothing: it evaluates no requests, makes no claims and confirms no reads. It cannot know when the entry
// commits, and from that moment the keys may have a leader in another range. Terms of different ranges are unrelated,
// so the sequencer's fence would not stop the old leader. Waiting requests are told of the new ranges when the entry is
// applied.
const (
	// changeWait is how long locks of transactions may hold up a change. New locks are refused meanwhile.
	changeWait = 200 * time.Millisecond
	// stuckLockAge is the age from which a lock is not expected to end within changeWait.
	stuckLockAge = 10 * changeWait
	// drainWait is how much longer a split waits for the batches in flight. They are slowest when it is needed most.
	drainWait = 2 * time.Second
	// changePoke is how often the leader checks whether a waiting change can proceed.
	changePoke = 5 * time.Millisecond
)

// change is a change of the range that the leader was asked to make.
type change struct {
	p *pipeline.Proposal
	// moves says that the range gives keys away or gets some, so that the pipeline has to be empty.
	moves bool
	by    time.Time // the deadline for appending its entry
	poke  time.Time // when to set the next timer that rechecks the change
	index uint64    // log index of its entry; 0 until it is appended
}

func (c *change) expired(now time.Time, pl *pipeline.Pipeline) bool {
	if _, splits := c.p.Op.(*pontoonpb.SplitRequest); splits && now.After(c.by) {
		// The outcome of a batch gets more time than a lock, because its Resolves depend on other ranges.
		_, locked := pl.Hold()
		return locked || len(pl.Held(0)) > 0 || pl.Stuck(stuckLockAge/2) || now.After(c.by.Add(drainWait))
	}
	return now.After(c.by)
}

func errNotNow(r ids.RangeID, why string) error {
	return status.Errorf(codes.Unavailable, "pontoon: range %d cannot be changed now: %s", r, why)
}

// acceptChange accepts a change, or refuses it.
func (r *Replica) acceptChange(g group, p *pipeline.Proposal) {
	l := r.serving()
	if l == nil {
		r.finish(p, nil, r.notLeader())
		return
	}
	switch op := p.Op.(type) {
	case *pontoonpb.TransferRequest:
		r.finish(p, &pontoonpb.ChangeReply{Ranges: []*pontoonpb.Descriptor{wire.DescriptorToProto(r.desc)}}, r.beginTransfer(l, ids.NodeID(op.To)))
		return
	case *pontoonpb.RefuseRequest:
		r.acceptRefuse(g, l, p, op)
		return
	}
	asked := p.Op.(changeRequest).GetGeneration()
	_, thaws := p.Op.(*pontoonpb.ThawRequest)
	switch {
	case asked < uint64(r.desc.Generation):
		r.finish(p, nil, r.wrongRange()) // the error tells the sender the newer generation
		return
	case asked > uint64(r.desc.Generation):
		r.finish(p, nil, errNotNow(r.id, "it does not know its newest generation yet"))
		return
	case l.change != nil, l.transfer != 0, !l.pipeline.Ready():
		r.finish(p, nil, errNotNow(r.id, "another change is in progress"))
		return
	case len(r.conf.GetVotersOutgoing()) > 0:
		r.finish(p, nil, errNotNow(r.id, "its replicas are being exchanged"))
		return
	case thaws != (r.desc.Frozen != nil):
		r.finish(p, nil, errNotNow(r.id, "it is frozen, or not"))
		return
	}
	moves, err := r.checkChange(g, p.Op)
	if err == nil && moves && l.pipeline.Stuck(stuckLockAge) {
		err = errNotNow(r.id, "transactions hold locks") // draining would only stop the transactions on other keys
	}
	if err != nil {
		r.finish(p, nil, err)
		return
	}
	l.change = &change{p: p, moves: moves, by: r.host.now().Add(changeWait)}
	r.maybeChange(g, l)
}

// checkChange rejects changes that are impossible. moves is true if the range would gain or lose keys.
func (r *Replica) checkChange(g group, op proto.Message) (moves bool, err error) {
	switch op := op.(type) {
	case *pontoonpb.SplitRequest:
		return true, r.host.checkSplit(r.desc, op)
	case *pontoonpb.FreezeRequest:
		return true, checkFreeze(g, r.desc, r.replica, op)
	case *pontoonpb.AbsorbRequest:
		if err := checkAbsorb(r.desc, op); err != nil {
			return true, err
		}
		return true, checkReplicasExist(g, r.desc, r.replica)
	case *pontoonpb.ThawRequest:
		return false, checkThaw(r.desc, op)
	}
	return false, nil
}

// beginTransfer is Transfer for callers that want an error if it is impossible.
func (r *Replica) beginTransfer(l *lead, to ids.NodeID) error {
	rep, found := r.desc.On(to)
	switch {
	case !found || rep.Learner || rep.Leaving:
		return status.Errorf(codes.FailedPrecondition, "pontoon: range %d has no voter on node %v", r.id, to)
	case rep.Replica == r.replica:
		return nil
	case l.transfer != 0 || l.change != nil || r.host.now().Before(l.noTransferBefore):
		return errNotNow(r.id, "another change is in progress")
	}
	l.transfer, l.transferBy = rep.Replica, r.host.now().Add(transferMax)
	return nil
}

// handing reports whether the range's keys may already belong to another range: it is frozen, or a change that moves
// keys is appended.
func (r *Replica) handing(l *lead) bool {
	return r.frozen() || l.change != nil && l.change.moves && l.change.index != 0
}

// maybeChange continues the change under way as far as that needs no waiting.
func (r *Replica) maybeChange(g group, l *lead) {
	c := l.change
	if c == nil || c.index != 0 {
		return
	}
	now := r.host.now()
	if c.expired(now, l.pipeline) {
		l.change = nil
		r.finish(c.p, nil, errNotNow(r.id, "transactions hold locks"))
		g.Schedule()
		return
	}
	if c.moves {
		l.pipeline.Drain()
		if !l.pipeline.Drained() || l.pipeline.LeaseRecords().AwaitsTimers() && c.by.Sub(now) > changeWait/2 {
			r.pokeChange(l, now)
			return
		}
	}
	index, err := r.appendChange(g, c.p.Op)
	if err != nil {
		l.change = nil
		r.finish(c.p, nil, err)
		g.Schedule()
		return
	}
	c.index = index
	l.pipeline.Appended(index)
	g.TellCommit(index)
}

// pokeChange schedules another check of a waiting change. It also registers the leader with the sequencer if necessary.
// That fences all earlier leaders of this range, which must happen before the keys move to another range.
func (r *Replica) pokeChange(l *lead, now time.Time) {
	l.pipeline.Register()
	if now.After(l.change.poke) {
		l.change.poke = now.Add(changePoke)
		r.host.replicas.After(changePoke+time.Millisecond, r.schedule)
	}
}

// appendChange appends the entry of a change.
func (r *Replica) appendChange(g group, op proto.Message) (uint64, error) {
	m := &pontoonpb.RangeChange{}
	switch op := op.(type) {
	case *pontoonpb.SplitRequest:
		m.Kind = &pontoonpb.RangeChange_Split{Split: op}
	case *pontoonpb.ChangeReplicasRequest:
		return r.proposeReplicas(g, op)
	case *pontoonpb.FreezeRequest:
		m.Kind = &pontoonpb.RangeChange_Freeze{Freeze: op}
	case *pontoonpb.AbsorbRequest:
		m.Kind = &pontoonpb.RangeChange_Absorb{Absorb: op}
	case *pontoonpb.RefuseRequest:
		m.Kind = &pontoonpb.RangeChange_Refuse{Refuse: op}
	case *pontoonpb.ThawRequest:
		m.Kind = &pontoonpb.RangeChange_Thaw{Thaw: op}
	default:
		return 0, fmt.Errorf("range %d: unknown change type %T", r.id, op)
	}
	data, err := proto.MarshalOptions{}.MarshalAppend([]byte{byte(logentry.Change)}, m)
	if err != nil {
		return 0, err
	}
	index, err := g.Propose(data)
	if err != nil {
		return 0, errNotNow(r.id, err.Error())
	}
	return index, nil
}

// solitary reports whether an entry is applied alone, because it changes the range itself or is a check.
func solitary(e *raftpb.Entry) bool {
	return e.GetType() != raftpb.EntryNormal || len(e.GetData()) > 0 && logentry.Kind(e.GetData()[0]) == logentry.Change || isCheck(e)
}

// applyChange adds an entry that changes the range to a write batch. What has to follow the commit of the
// write batch is noted in r.outcome.
func (r *Replica) applyChange(b *storage.Batch, g group, e *raftpb.Entry) error {
	if e.GetType() != raftpb.EntryNormal {
		return r.applyReplicas(b, g, e)
	}
	m := &pontoonpb.RangeChange{}
	if err := proto.Unmarshal(e.GetData()[1:], m); err != nil {
		return fmt.Errorf("failed to decode a change: %w", err)
	}
	switch k := m.Kind.(type) {
	case *pontoonpb.RangeChange_Split:
		return r.applySplit(b, k.Split)
	case *pontoonpb.RangeChange_Freeze, *pontoonpb.RangeChange_Absorb, *pontoonpb.RangeChange_Refuse, *pontoonpb.RangeChange_Thaw:
		return r.applyMerge(b, m)
	}
	return fmt.Errorf("unknown kind of change: written by a newer version")
}

// outcomeOfChange is what an entry did to the range. It is kept until the rest of the node has been told.
type outcomeOfChange struct {
	ranges   []*ids.Descriptor   // the resulting descriptors, this range's first; nil if the entry had no effect
	born     *storage.RangeState // the new range's replica here, if a split has created one
	moved    bool                // the range gained or lost keys
	absorbed *Replica            // the neighbour's local replica, if a merge took over its keys
	// removed says that this replica does not belong to the range any more.
	removed bool
}

// changedBy follows the commit of an entry that changed the range: it tells the rest of the node.
func (r *Replica) changedBy(g group, e *raftpb.Entry) error {
	o := r.outcome
	r.outcome = outcomeOfChange{}
	if o.removed {
		// The remaining voters may need this replica's vote until they have applied the removal, so it normally keeps
		// running until a quorum of them has (see multiraft/dismiss.go). It will get no more events, so its feeds end
		// now.
		r.feeds.end(&ids.WrongRangeError{Range: r.id, Descriptors: o.ranges}, r.applied.Index, true)
		return nil
	}
	if o.ranges != nil {
		r.publish()
		r.frozenTimers = frozenTimers{}
		if o.absorbed != nil {
			r.host.finishAbsorbed(o.absorbed, r.desc)
			r.host.gc.enqueue(r)
		}
		if o.moved {
			r.feeds.end(&ids.WrongRangeError{Range: r.id, Descriptors: o.ranges}, r.applied.Index, false)
		} else if err := checkLeaving(r.desc, r.replica); err != nil {
			r.feeds.end(err, r.applied.Index, false)
		}
		leads := r.lead != nil
		if o.born != nil {
			if err := r.host.openSplitChild(*o.born, leads); err != nil {
				return err
			}
		}
		// Until now, the group has covered the keys of a new range. Otherwise a snapshot of that range could be admitted as
		// a new replica, and overwrite the state of the one that was being opened.
		g.SetDescriptor(r.desc)
		r.host.described(leads, o.ranges...)
	}
	l := r.lead
	if o.moved {
		defer o.handOverLeases(l, e.GetTerm())
	}
	if l == nil {
		return nil
	}
	c := l.change
	if c != nil && c.index == e.GetIndex() {
		l.change = nil
		if o.ranges == nil {
			r.finish(c.p, nil, errNotNow(r.id, "the change had no effect"))
		} else {
			r.finish(c.p, &pontoonpb.ChangeReply{
				Ranges: wire.DescriptorsToProto(o.ranges), Index: r.applied.Index,
				MaxRevision: int64(r.applied.MaxRevision), GcFloor: int64(r.applied.GCFloor),
			}, nil)
		}
	}
	if o.moved {
		return r.leadAnew(l)
	}
	return nil
}

// leadAnew restarts the leader's pipeline in the same term, after the range has gained or lost keys. All waiting
// requests are told where the keys are now. The leader's tables of transactions and leases are reloaded.
func (r *Replica) leadAnew(l *lead) error {
	l.transfer = 0 // this leader continues, so it must not hand over its lease timers
	r.stopLeading(r.wrongRange())
	r.lead = &lead{term: l.term, fenced: l.fenced}
	if l.pipeline == nil {
		return nil
	}
	var err error
	if r.lead.pipeline, err = l.pipeline.Renew(); metDamage(r, err) {
		return nil
	}
	return err
}

// changeRequest is a request to change a range at a given generation.
type changeRequest interface{ GetGeneration() uint64 }

var (
	_ changeRequest = (*pontoonpb.SplitRequest)(nil)
	_ changeRequest = (*pontoonpb.ChangeReplicasRequest)(nil)
	_ changeRequest = (*pontoonpb.FreezeRequest)(nil)
	_ changeRequest = (*pontoonpb.AbsorbRequest)(nil)
	_ changeRequest = (*pontoonpb.ThawRequest)(nil)
)
