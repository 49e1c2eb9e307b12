package lease

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/flow/breaker"
	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
)

// effortMax bounds the time spent on one revocation. After that, the leader of the record's range reports the
// lease again.
const effortMax = 30 * time.Second

// name identifies a lease. An id alone does not: it can be granted again, with another incarnation.
type name struct {
	id          int64
	incarnation uint64
}

// revocations are the revocations of leases that this node carries out.
//
//	Expired ─► queue of the range ───► pace: RevokeRate, RevokeConcurrency ─► Mark ─┐
//	Revoke (a client) ───────────────────────────────────────────────────────► Mark ─┴► flight ─► Drop
type revocations struct {
	s     *Service
	slots chan struct{} // a token for each expired lease that is being revoked, except slow ones
	slow  chan struct{} // a token for each slow one

	mu      sync.Mutex
	queues  map[ids.RangeID]*expiredQueue    // guarded by mu
	known   map[name]*expiredQueue           // guarded by mu: the queue of each expired lease; nil while it is being revoked
	parked  map[*breaker.Stall]*expiredQueue // guarded by mu: the marked leases that wait for each stall
	flights map[name]*flight                 // guarded by mu
}

// flight is the deletion of the keys and of the record of a marked lease. Other requests to end the same
// lease wait for it.
type flight struct {
	done     chan struct{} // closed at the end
	decided  chan struct{} // closed when clients may be answered; then the other fields are set
	revision ids.Revision
	err      error
}

func (r *revocations) init(s *Service) {
	r.s, r.slots, r.slow = s, make(chan struct{}, s.cfg.RevokeConcurrency), make(chan struct{}, slowMax.Get())
	r.queues, r.parked = make(map[ids.RangeID]*expiredQueue), make(map[*breaker.Stall]*expiredQueue)
	r.known, r.flights = make(map[name]*expiredQueue), make(map[name]*flight)
}

// Revoke ends a lease for a client. It returns the revision at which the keys were deleted, or a current one
// if there were none. Errors: etcd's for a lease that does not exist; those of Records and of the Revoker.
// After one of the latter, the lease may be revoked all the same.
func (s *Service) Revoke(ctx context.Context, id int64) (ids.Revision, error) {
	return s.RevokeWithin(ctx, id, nil)
}

// ErrChanged says that a lease may have keys for which the client's permission was not checked.
var ErrChanged = errors.New("lease: the lease may have keys that were not checked")

// RevokeWithin is Revoke for a client whose permission was checked. If the lease may have keys elsewhere by
// now, nothing happens, and the error is ErrChanged.
func (s *Service) RevokeWithin(ctx context.Context, id int64, checked *Reach) (ids.Revision, error) {
	req := &pontoonpb.MarkLeaseRequest{Id: id, Filter: leaseowner.FilterOf(ctx)}
	if checked != nil {
		req.Incarnation = checked.incarnation
		req.Checked = true
		req.Spans = checked.spans
	}
	var reply pontoonpb.MarkLeaseReply
	done, err := s.records.Forward(ctx, ids.LeaseKey(id), pontoonpb.RangeCall_MARK_LEASE, req, &reply)
	switch {
	case done && reply.Changed:
		return 0, ErrChanged
	case done:
		return ids.Revision(reply.Revision), err
	}
	return s.revoke(ctx, req)
}

// RevokeForwarded is RevokeWithin for another node's client. The reply has only the revision, or Changed.
func (s *Service) RevokeForwarded(
	ctx context.Context, req *pontoonpb.MarkLeaseRequest,
) (*pontoonpb.MarkLeaseReply, error) {
	revision, err := s.revoke(ctx, req)
	if errors.Is(err, ErrChanged) {
		return &pontoonpb.MarkLeaseReply{Changed: true}, nil
	}
	return &pontoonpb.MarkLeaseReply{Revision: int64(revision)}, err
}

// revoke coordinates a client's revocation on this node.
func (s *Service) revoke(ctx context.Context, req *pontoonpb.MarkLeaseRequest) (ids.Revision, error) {
	id := req.Id
	var reply pontoonpb.MarkLeaseReply
	lost := error(nil)
	err := s.records.Step(ctx, ids.LeaseKey(id), pontoonpb.RangeCall_MARK_LEASE, req, &reply, false)
	var ambiguous *ids.AmbiguousError
	if errors.As(err, &ambiguous) && ctx.Err() == nil {
		lost = err
		reply.Reset()
		err = s.records.Step(ctx, ids.LeaseKey(id), pontoonpb.RangeCall_MARK_LEASE, req, &reply, true)
	}
	switch {
	case err != nil:
		return 0, cmp.Or(lost, err)
	case reply.Changed:
		return 0, ErrChanged
	case reply.State == pontoonpb.LeaseState_LEASE_UNKNOWN && lost != nil:
		return 0, lost // the first attempt, whose response was lost, may have revoked it
	case reply.State == pontoonpb.LeaseState_LEASE_UNKNOWN:
		return 0, rpctypes.ErrGRPCLeaseNotFound
	}
	var f *flight
	err = s.stalls.repeat(ctx, wire.SpansFromProto(reply.Spans), func() error {
		f = s.ends.join(name{id, reply.Incarnation}, &reply)
		select {
		case <-f.decided:
			return f.err
		case <-ctx.Done():
			return ctx.Err()
		}
	})
	switch {
	case err != nil:
		return 0, &ids.AmbiguousError{Reason: "the lease is being revoked: " + err.Error()}
	case reply.Already && lost == nil:
		return 0, rpctypes.ErrGRPCLeaseNotFound // another request began the revocation first
	}
	s.metrics.revoked.Inc()
	return f.revision, nil
}

// join starts the revocation of a marked lease, or returns the one that is already in progress.
func (r *revocations) join(n name, marked *pontoonpb.MarkLeaseReply) *flight {
	r.mu.Lock()
	if f := r.flights[n]; f != nil {
		r.mu.Unlock()
		return f
	}
	f := &flight{done: make(chan struct{}), decided: make(chan struct{})}
	r.flights[n] = f
	r.mu.Unlock()
	started := r.s.work.Run(func(ctx context.Context) {
		ctx, cancel := context.WithTimeout(ctx, effortMax)
		defer cancel()
		if err := r.s.end(ctx, n, wire.SpansFromProto(marked.Spans), ids.Revision(marked.Revision), f); err != nil {
			r.fail(n, f, err)
			return
		}
		r.land(n)
		close(f.done)
	})
	if !started {
		r.fail(n, f, errClosing)
	}
	return f
}

func (f *flight) decide(revision ids.Revision, err error) {
	f.revision, f.err = revision, err
	close(f.decided)
}

// fail ends an undecided flight. It lands first, so that a retry starts a new one.
func (r *revocations) fail(n name, f *flight, err error) {
	r.land(n)
	f.decide(0, err)
	close(f.done)
}

func (r *revocations) land(n name) {
	r.mu.Lock()
	delete(r.flights, n)
	r.mu.Unlock()
}

// end deletes the keys of a lease, then its record. The record goes last: as long as it exists, the leader of
// its range reports the lease again, so that no keys are left behind. Clients need not wait for it, because
// no request shows a marked lease as alive. If the keys cannot be deleted, end returns the error and leaves f undecided.
func (s *Service) end(ctx context.Context, n name, spans []ids.Span, marked ids.Revision, f *flight) error {
	begun := time.Now()
	revision, deleted := marked, int64(0)
	err := s.stalls.try(ctx, spans, func(ctx context.Context) (err error) {
		for attempt := 0; len(spans) > 0; attempt++ {
			if revision, deleted, err = s.revoker.Revoke(ctx, n.id, n.incarnation, spans); err == nil {
				break
			}
			s.log.Debug("retrying lease revocation", zap.Int64("lease", n.id), zap.Error(err))
			if !clock.Sleep(ctx, backoff.Delay(attempt)) {
				break
			}
		}
		return err
	})
	if err != nil {
		return err
	}
	s.metrics.keys.Add(float64(deleted))
	f.decide(revision, nil)
	var reply pontoonpb.DropLeaseReply
	req := &pontoonpb.DropLeaseRequest{Id: n.id, Incarnation: n.incarnation}
	if s.cfg.KeepsEnded(ctx) {
		req.Ended = int64(revision)
	}
	err = s.records.Step(ctx, ids.LeaseKey(n.id), pontoonpb.RangeCall_DROP_LEASE, req, &reply, true)
	if err == nil {
		s.metrics.ending.Observe(time.Since(begun).Seconds())
	}
	return nil
}
