package rangegroup

import (
	"fmt"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup/logentry"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// hasStaged reports whether an entry takes values from lock records, so that all earlier entries must be in the engine.
func hasStaged(e *raftpb.Entry) bool {
	return !solitary(e) && len(e.GetData()) > 0 && logentry.Kind(e.GetData()[0]) == logentry.StagedSteps
}

// expandStaged returns the entries with the staged values of the first one filled in. The log's own entries do not change.
//
// A replica with a damaged table may have lost the values. It then applies an empty entry, and is quarantined in the same
// write batch. It still votes until it is replaced.
func (r *Replica) expandStaged(b *storage.Batch, entries []*raftpb.Entry) ([]*raftpb.Entry, error) {
	e := entries[0]
	if !hasStaged(e) {
		return entries, nil
	}
	view := r.host.engine.View()
	defer view.Close()
	data, err := logentry.Expand(e.GetData(), stagedIn(view))
	if metDamage(r, err) || err != nil && r.quarantined.Load() {
		b.SetQuarantined(r.id, r.replica)
	} else if err != nil {
		return nil, fmt.Errorf("range %d: entry %d (term %d): %w", r.id, e.GetIndex(), e.GetTerm(), err)
	}
	return append([]*raftpb.Entry{{Term: e.Term, Index: e.Index, Type: e.Type, Data: data}}, entries[1:]...), nil
}

// stagedIn returns a function that loads staged values. It reads each lock record once, because the values of one attempt
// are adjacent in an entry.
func stagedIn(view *storage.View) func(logentry.StagedValue) ([]byte, error) {
	var loaded ids.Attempt
	var record pontoonpb.PreparedRecord
	return func(v logentry.StagedValue) ([]byte, error) {
		if v.Attempt != loaded {
			stored, _, err := view.GetKeyed(storage.KeyedLock, v.Lock, v.Attempt.Append(nil))
			if err == nil {
				err = proto.Unmarshal(stored, &record)
			}
			if err != nil {
				return nil, err
			}
			loaded = v.Attempt
		}
		if v.Index >= uint64(len(record.Staged)) {
			return nil, fmt.Errorf("staged value %d of transaction %v is missing", v.Index, v.Attempt)
		}
		return record.Staged[v.Index], nil
	}
}
