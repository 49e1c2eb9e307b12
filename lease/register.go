package lease

import (
	"context"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
)

// Register implements rangegroup.Leases: it asks the range that holds a lease's record to add a span to it. A
// range asks before it attaches its first key to the lease, so that the record names every range that may
// have keys.
func (s *Service) Register(
	lease int64, span ids.Span, done func(state pontoonpb.LeaseState, incarnation uint64, err error),
) {
	s.metrics.questions.Inc()
	req := &pontoonpb.RegisterSpanRequest{Id: lease, Span: wire.SpanToProto(span)}
	s.writes.submit(&write{ctx: context.Background(), id: lease, register: req, done: func(w *write, err error) {
		done(w.registered.GetState(), w.registered.GetIncarnation(), err)
	}})
}
