package lease

import (
	"context"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
)

// questionsMax limits the Register calls in progress for one lease range. A range makes only one for all requests that
// name the same lease.
const questionsMax = 8192

// Register implements rangegroup.Leases: it asks the range that holds a lease's record to add a span to it. A
// range asks before it attaches its first key to the lease, so that the record names every range that may
// have keys.
func (s *Service) Register(
	lease int64, span ids.Span, done func(state pontoonpb.LeaseState, incarnation uint64, err error),
) {
	owner := s.records.Owner(ids.LeaseKey(lease))
	if !s.asking.acquire(owner, questionsMax) {
		done(0, 0, &ids.UnavailableError{Reason: "too many keys wait for their lease"})
		return
	}
	s.metrics.questions.Inc()
	req := &pontoonpb.RegisterSpanRequest{Id: lease, Span: wire.SpanToProto(span)}
	s.writes.submit(&write{ctx: context.Background(), id: lease, register: req, done: func(w *write, err error) {
		s.asking.release(owner)
		done(w.registered.GetState(), w.registered.GetIncarnation(), err)
	}})
}
