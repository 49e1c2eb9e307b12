package pipeline

import (
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/participant"
	"go.uber.org/zap"
)

// These types present the Owner and Deps to packages leasestate and participant. They read Deps on every call,
// because a node sets its services after its first pipelines may have started.

// worker implements leasestate.Worker.
type worker struct {
	Owner
	stopped bool
}

func (w *worker) Paused() bool { return w.Gate() != GateOpen }

// Post runs f on the worker, unless the pipeline has stopped by then.
func (w *worker) Post(f func()) {
	w.Owner.Post(func() {
		if !w.stopped {
			f()
		}
	})
}

// nodeClock implements leasestate.Clock.
type nodeClock struct{ d *Deps }

func (c nodeClock) Now() time.Time                  { return c.d.Now() }
func (c nodeClock) Monotonic() time.Duration        { return c.d.Clock.Now() }
func (c nodeClock) After(d time.Duration, f func()) { c.d.After(d, f) }

// node implements participant.Node.
type node struct{ d *Deps }

func (n node) Current() ids.Revision { return n.d.Sequencer.Current() }
func (n node) Floor() ids.Revision   { return n.d.Sequencer.Floor() }
func (n node) HasLeases() bool       { return n.d.Leases != nil }
func (n node) Logger() *zap.Logger   { return n.d.Logger }

func (n node) Limits() participant.Limits {
	return participant.Limits{DeletionPiece: n.d.DeletionPiece, DeletionPause: n.d.DeletionPause, LeaseKeys: n.d.LeaseKeys}
}

func (n node) Transactions() Transactions { return n.d.Transactions }

// leaseService implements leasestate.Service, with defaults for the optional parts of Leases.
type leaseService struct{ d *Deps }

func (s leaseService) Register(lease int64, span ids.Span, done func(pontoonpb.LeaseState, uint64, error)) {
	s.d.Leases.Register(lease, span, done)
}

func (s leaseService) RetryPause() time.Duration    { return s.d.RetryPause }
func (s leaseService) Cover(keys ids.Span) ids.Span { return s.d.Leases.Cover(keys) }

func (s leaseService) Expired(r ids.RangeID, lease int64, incarnation uint64, owner leaseowner.Owner) {
	if s.d.Leases != nil {
		s.d.Leases.Expired(r, lease, incarnation, owner)
	}
}

func (s leaseService) Quota(user string, span ids.Span) (limit, elsewhere int64) {
	return s.d.Quotas.Leases(user, span)
}

func (s leaseService) CheckpointInterval() time.Duration {
	if s.d.Leases == nil {
		return 0
	}
	return s.d.Leases.CheckpointInterval()
}

func (s leaseService) HandOver(requests []*pontoonpb.LeaseTimersRequest) {
	if s.d.Leases != nil {
		s.d.Leases.HandOver(requests)
	}
}
