package rangegroup

import (
	"bytes"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage"
	"github.com/pontoon-kv/pontoon/storage/rangestats"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// A split moves a boundary and nothing else: versions lie in the engine by key, and so does all state that
// belongs to keys. The range keeps the keys below the split key, and a new range gets the others. Every
// replica makes its own copy of the new range when it applies the entry. The new group's log begins at a
// fixed position, so that all copies agree without a message.
//
// The new replica on the leader's node campaigns at once. Other nodes may not have applied the entry yet, and
// then know nothing of the new range. Each of them reports when its replica exists, and the candidate then
// asks again for its vote.

// The initial term and index of a new range's log. The entries up to there do not exist: every replica counts them as
// applied.
const (
	InitialTerm  = 5
	InitialIndex = 10
)

// checkSplit refuses splits that are impossible.
func (h *Host) checkSplit(d *ids.Descriptor, op *pontoonpb.SplitRequest) error {
	switch {
	case !d.Span.Contains(op.Key) || bytes.Equal(op.Key, d.Span.Start):
		return status.Errorf(codes.InvalidArgument, "pontoon: range %d %v cannot be split at %s: the key must be inside the range",
			d.ID, d.Span, ids.KeyString(op.Key))
	case ids.SystemSpan.Covers(d.Span) && !startsLease(op.Key):
		return status.Errorf(codes.InvalidArgument, "pontoon: range %d cannot be split at %s: expected a lease ID",
			d.ID, ids.KeyString(op.Key))
	case op.NewRange <= uint64(ids.FirstUserRange) || ids.RangeID(op.NewRange) == d.ID:
		return status.Errorf(codes.InvalidArgument, "pontoon: invalid ID %d for a new range", op.NewRange)
	}
	switch gone, err := h.engine.Tombstone(ids.RangeID(op.NewRange)); {
	case err != nil:
		return err
	// The new range's ID was used before. A node that had a replica of that earlier range would delete the data of the
	// new one.
	case gone != 0 || h.replicas.Get(ids.RangeID(op.NewRange)) != nil:
		return status.Errorf(codes.FailedPrecondition, "pontoon: range ID %d was already used", op.NewRange)
	}
	return nil
}

// startsLease reports whether a key is that of a lease record. A split elsewhere could separate a record from its spans.
func startsLease(key []byte) bool {
	_, span, ok := ids.ParseLeaseKey(key)
	return ok && span == nil
}

// splitAt returns the two ranges that a split makes of one.
func splitAt(d *ids.Descriptor, op *pontoonpb.SplitRequest) (left, right *ids.Descriptor) {
	l, r := *d, *d
	l.Span.End, r.Span.Start = op.Key, op.Key
	l.Generation++
	r.Generation = l.Generation
	l.EndSince, r.StartSince = l.Generation, l.Generation
	r.ID, r.Kept = ids.RangeID(op.NewRange), op.Keep
	r.ChangeIndex, r.ChangeTerm = 0, 0 // the new range has its own log
	return &l, &r
}

// applySplit applies a split. Only the range's own log changes its descriptor. An entry that does not fit the
// descriptor was made for another one, and all replicas skip it alike.
func (r *Replica) applySplit(b *storage.Batch, op *pontoonpb.SplitRequest) error {
	if op.Generation != uint64(r.desc.Generation) || !r.desc.Span.Contains(op.Key) {
		return nil
	}
	left, right := splitAt(r.desc, op)
	born := InitialState(right, r.replica, r.conf)
	born.Applied.GCFloor, born.Applied.MaxRevision = r.applied.GCFloor, r.applied.MaxRevision
	born.Applied.Collected = r.applied.Collected
	born.Applied.AuthFence = r.applied.AuthFence
	// Any revision so far may have keys in both ranges.
	r.applied.Mark = r.applied.MaxRevision
	born.Applied.Mark = r.applied.MaxRevision
	gone, err := r.host.engine.Tombstone(right.ID)
	if err != nil {
		return err
	}
	r.desc = left
	b.SetDescriptor(r.id, left, r.conf)
	r.outcome = outcomeOfChange{ranges: []*ids.Descriptor{left, right}, moved: true}
	stats, bornStats := r.stats.table.Load(), (*rangestats.Table)(nil)
	if stats != nil {
		bornStats = stats.Split(op.Key)
	}
	if gone >= r.replica {
		// The other replicas have split long ago, and this node's replica of the new range has been moved
		// elsewhere. After a read, readers check whether the keys still belonged to the range. So the new
		// bounds have to be published before the keys are deleted.
		r.publish()
		b.RemoveRange(right.ID, gone, right.Span)
		return nil
	}
	b.Track(right.ID, bornStats)
	b.CreateRange(born)
	b.Track(r.id, stats)
	if r.quarantined.Load() {
		b.SetQuarantined(right.ID, r.replica)
	}
	r.outcome.born = &born
	return nil
}

// InitialState returns the state that every replica of a new range starts from, whether a split or a new
// cluster creates the range.
func InitialState(d *ids.Descriptor, replica ids.ReplicaID, conf *raftpb.ConfState) storage.RangeState {
	term, commit := uint64(InitialTerm), uint64(InitialIndex)
	return storage.RangeState{
		Descriptor: d,
		Replica:    replica,
		ConfState:  conf,
		HardState:  &raftpb.HardState{Term: &term, Commit: &commit},
		Applied:    storage.Applied{Index: InitialIndex, Term: InitialTerm, MaxRevision: 1},
		Truncated:  storage.EntryID{Term: InitialTerm, Index: InitialIndex},
		Last:       InitialIndex,
	}
}
