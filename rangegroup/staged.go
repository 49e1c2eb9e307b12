package rangegroup

import (
	"cmp"
	"fmt"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup/logentry"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"
)

// hasStaged reports whether an entry takes values from lock records, so that all earlier entries must be in the engine.
func hasStaged(e *raftpb.Entry) bool {
	return !solitary(e) && len(e.GetData()) > 0 && logentry.Kind(e.GetData()[0]) == logentry.StagedSteps
}

// expandStaged returns the entries with the staged values of the first one filled in. The log's own entries do not change.
//
// A replica with a damaged table may have lost some. It then applies the other writes, and is quarantined in the same write
// batch. It still votes until it is replaced.
func (r *Replica) expandStaged(b *storage.Batch, entries []*raftpb.Entry) ([]*raftpb.Entry, error) {
	e := entries[0]
	if !hasStaged(e) {
		return entries, nil
	}
	view := r.host.engine.View()
	defer view.Close()
	values := &stagedReader{view: view}
	data, missing, err := logentry.Expand(e.GetData(), values.load)
	if !metDamage(r, values.err) {
		err = cmp.Or(err, values.err)
	}
	if err != nil {
		return nil, fmt.Errorf("range %d: entry %d (term %d): %w", r.id, e.GetIndex(), e.GetTerm(), err)
	}
	if missing > 0 {
		r.log.Warn("the replica has lost values that a transaction has staged", zap.Int("values", missing))
		metDamage(r, r.errQuarantined())
		b.SetQuarantined(r.id, r.replica)
	}
	return append([]*raftpb.Entry{{Term: e.Term, Index: e.Index, Type: e.Type, Data: data}}, entries[1:]...), nil
}

// stagedReader reads each lock record once, because the values of one attempt are adjacent in an entry.
type stagedReader struct {
	view    *storage.View
	attempt ids.Attempt
	record  pontoonpb.PreparedRecord
	err     error // the first one
}

// load returns a staged value, or nil.
func (s *stagedReader) load(v logentry.StagedValue) []byte {
	if v.Attempt != s.attempt {
		stored, _, err := s.view.GetKeyed(storage.KeyedLock, v.Lock, v.Attempt.Append(nil))
		s.attempt, s.err = v.Attempt, cmp.Or(s.err, err, proto.Unmarshal(stored, &s.record))
	}
	if v.Index >= uint64(len(s.record.Staged)) {
		return nil
	}
	return s.record.Staged[v.Index]
}
