package participant

import (
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/rangegroup/logentry"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

var errNotStaged = status.Error(codes.Internal, "pontoon: a transaction writes a value that its Prepare has not staged")

// unstage fills in the staged values of writes, which are those of effects within a span. For each write, it returns the
// position of its value in the lock record, counted from 1, or 0.
func (h *preparedTxn) unstage(writes []eval.Write, effects *pontoonpb.Effects, span ids.Span) (positions []uint32, _ error) {
	for _, w := range effects.GetWrites() {
		switch {
		case !span.Contains(w.Key):
			continue
		case int(w.Staged) > len(h.record.Staged):
			return nil, errNotStaged
		case w.Staged > 0:
			writes[len(positions)].Version.Value = h.record.Staged[w.Staged-1]
		}
		positions = append(positions, w.Staged)
	}
	return positions, nil
}

// Staged reports where the replicas already have the value of a step's i-th write. s may be nil.
func (s *Step) Staged(i int) (_ logentry.StagedValue, ok bool) {
	if s == nil || i >= len(s.staged) || s.staged[i] == 0 {
		return logentry.StagedValue{}, false
	}
	return logentry.StagedValue{Lock: s.ends.at(), Attempt: s.ends.Attempt, Index: uint64(s.staged[i] - 1)}, true
}
