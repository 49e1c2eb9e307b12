package recovery

import (
	"cmp"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/logentry"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
)

// DropReusedRevisions cuts off each log of a stopped node at the first entry whose revision is not above the earlier ones.
// Leaders of 0.4.0 commit such entries if the sequencer's disks are older than theirs, and no replica can apply them. It
// returns the least of these revisions, or 0.
func DropReusedRevisions(e *storage.Engine) (least ids.Revision, err error) {
	states, err := e.Ranges()
	if err != nil {
		return 0, err
	}
	b := e.NewBatch()
	defer b.Close()
	for _, s := range states {
		bad, rev, err := firstReused(e, &s)
		if err != nil {
			return 0, err
		}
		if bad != nil {
			least = min(cmp.Or(least, rev), rev)
			b.Append(s.Descriptor.ID, []*raftpb.Entry{{Term: bad.Term, Index: bad.Index}}, s.Last)
			s.HardState.Commit = new(min(s.HardState.GetCommit(), bad.GetIndex()))
			b.SetHardState(s.Descriptor.ID, s.HardState)
		}
	}
	if least == 0 {
		return 0, nil
	}
	return least, b.Commit(true)
}

func firstReused(e *storage.Engine, s *storage.RangeState) (bad *raftpb.Entry, rev ids.Revision, err error) {
	reached := s.Applied.MaxRevision
	err = eachEntry(e, s, s.Applied.Index+1, func(ent *raftpb.Entry) error {
		if bad != nil || ent.GetType() != raftpb.EntryNormal || len(ent.GetData()) == 0 {
			return nil
		}
		if kind := logentry.Kind(ent.GetData()[0]); kind != logentry.Writes && !kind.Steps() {
			return nil
		}
		h, _, err := logentry.Decode(ent.GetData())
		if h.First > 0 && h.First <= reached {
			bad, rev = ent, h.First
		}
		reached = max(reached, h.Resolved, h.Last, h.TxnLast)
		return err
	})
	return bad, rev, err
}
