package recovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/cluster/recovery/indoubt"
	"github.com/pontoon-kv/pontoon/internal/revision/decider"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup/logentry"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// The placement group stores the outcomes of some batches; see package decider. If it is rebuilt from a minority, a batch
// that still holds locks is in doubt in two cases:
//
//   - The survivor has no outcome. The batch aborts, although the lost replicas may have committed it.
//   - The survivor's entry with the outcome may be uncommitted. The batch commits, although a later leader may have told
//     some participants that it has aborted.
//
// Unlike in locks.go, the participants keep their history. Only the leader that has opened an attempt promises a bound for
// its revision, so no reader has passed a lock at the revision in that leader's entry.

// Outcomes has the batches that a placement replica would commit. The value says that their entry is known to be committed.
type Outcomes map[string]bool

// batchID includes the incarnation, which ids.Attempt.String omits.
func batchID(a *pontoonpb.Attempt) string {
	return fmt.Sprintf("%x/%d/%d.%d", a.GetNode(), a.GetIncarnation(), a.GetSeq(), a.GetNumber())
}

// ReadOutcomes returns the outcomes of a placement replica, given the result of ReadCatalog.
func ReadOutcomes(e *storage.Engine, k *catalog.Catalog) (Outcomes, error) {
	s, there, err := e.Range(ids.PlacementRange)
	if err != nil || !there {
		return nil, cmp.Or(err, errChanged)
	}
	out := Outcomes{}
	for _, d := range k.Decisions() {
		out[batchID(d.Attempt)] = true
	}
	return out, eachEntry(e, &s, max(s.Applied.Index, s.HardState.GetCommit())+1, func(ent *raftpb.Entry) error {
		if ent.GetType() != raftpb.EntryNormal || len(ent.GetData()) == 0 {
			return nil
		}
		c, err := catalog.DecodeCommand(ent.GetData())
		if d := c.GetDecide().GetCommitted(); d != nil && out[batchID(d.Attempt)] {
			out[batchID(d.Attempt)] = false
		}
		return err
	})
}

// InDoubt returns a replica's parts of the batches in doubt, for indoubt.Merge.
func (o Outcomes) InDoubt(e *storage.Engine, id ids.RangeID) (parts []*pontoonpb.BatchInDoubt, err error) {
	err = eachLock(e, id, func(value []byte) error {
		var record pontoonpb.PreparedRecord
		if err := proto.Unmarshal(value, &record); err != nil || !decider.Decides(record.Anchor) {
			return err
		}
		certain, stored := o[batchID(record.Attempt)]
		part := &pontoonpb.BatchInDoubt{Id: batchID(record.Attempt), Commits: stored}
		for _, l := range record.Locks {
			if l.Exclusive && ids.UserSpace.Contains(l.Span.GetStart()) {
				part.Keys = append(part.Keys, l.Span)
			}
		}
		if !certain && len(part.Keys) > 0 {
			parts = append(parts, part)
		}
		return nil
	})
	return parts, err
}

// eachLock calls fn for the lock records of a replica and of its tail. That includes those which the tail releases, because
// a range with a quorum may still discard these entries.
func eachLock(e *storage.Engine, id ids.RangeID, fn func(record []byte) error) error {
	s, there, err := e.Range(id)
	if err != nil || !there {
		return cmp.Or(err, errChanged)
	}
	view := e.View()
	defer view.Close()
	var corrupt error
	err = view.ScanKeyed(storage.KeyedLock, s.Descriptor.Span, func(_, _, value []byte) bool {
		corrupt = fn(value)
		return corrupt == nil
	})
	return errors.Join(err, corrupt, eachEntry(e, &s, s.Applied.Index+1, func(ent *raftpb.Entry) (err error) {
		data := ent.GetData()
		if ent.GetType() != raftpb.EntryNormal || len(data) == 0 || !logentry.Kind(data[0]).Steps() {
			return nil
		}
		data, _, err = logentry.Expand(data, func(logentry.StagedValue) []byte { return nil }) // only its locks matter
		if err != nil {
			return err
		}
		_, writes, err := logentry.Decode(data)
		return errors.Join(err, storage.DecodeKeyed(writes, storage.KeyedLock, fn))
	}))
}

// SawAllCommits reports whether every quorum includes a trusted surviving replica, as it does if half of the voters are
// left. A tail rules that out, because it may change the voters.
func (r *Range) SawAllCommits(trusted func(ids.NodeID) bool) bool {
	return !r.Survivor.HasTail() && !r.Quorum(func(n ids.NodeID) bool { return !r.Has(n) || !trusted(n) })
}

// inDoubt returns the batches that a rebuild of the placement group may leave partly applied.
func (r *run) inDoubt(ctx context.Context) ([]*pontoonpb.BatchInDoubt, error) {
	if r.Placement.SawAllCommits(r.votes) {
		return nil, nil
	}
	placed, err := r.onSurvivors(ctx, stepInspect, []*Range{r.Placement})
	if err != nil {
		return nil, err
	}
	reqs := map[ids.NodeID]*request{}
	for _, g := range r.Ranges {
		node := g.Survivor.Node
		if reqs[node] == nil {
			reqs[node] = &request{Step: stepInspect, Outcomes: placed[r.Placement.Survivor.Node].Outcomes}
		}
		reqs[node].LocksOf = append(reqs[node].LocksOf, g.ID)
	}
	resps, errs := r.s.callEach(ctx, reqs)
	var parts []*pontoonpb.BatchInDoubt
	for _, resp := range resps {
		parts = append(parts, resp.InDoubt...)
	}
	return indoubt.Merge(parts), r.stepError(stepInspect, errs)
}

// checkAccepted fails if a batch is in doubt that was not when the operator started the interrupted recovery.
func (r *run) checkAccepted(ctx context.Context) error {
	now, err := r.inDoubt(ctx)
	for _, b := range now {
		if !slices.ContainsFunc(r.accepted, func(a *pontoonpb.BatchInDoubt) bool { return a.Id == b.Id }) {
			return refuse("transaction batch %s may be left partly applied", b.Id)
		}
	}
	return err
}
