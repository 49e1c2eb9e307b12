package lease

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/batching"
	"github.com/pontoon-kv/pontoon/internal/retry"
	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

const (
	// renewBatchMax limits the leases that one call renews. Renewals queue once a range has renewInFlight calls in flight.
	renewBatchMax = 4096
	renewInFlight = 4
	// renewBytesMax limits the namespaces in the filters of one call.
	renewBytesMax = 256 << 10
	// renewalsMax limits the renewals that are queued or in flight for one range.
	renewalsMax = 1 << 17
)

// revokingBackoff spaces the renewals of a lease that is being revoked. They are retried until it is gone.
var revokingBackoff = retry.Backoff{Min: 5 * time.Millisecond, Max: 100 * time.Millisecond}

// renewer keeps leases alive, many with one call.
type renewer struct {
	s     *Service
	queue *batching.Queue[ids.RangeID, []*renewal] // range 0 stands for leases whose range is not known
}

// renewal is one request to keep a lease alive. It belongs to the goroutine that works on it.
type renewal struct {
	id      int64
	filter  leaseowner.Filter
	giveUp  time.Time
	attempt int
	again   time.Duration // the last backoff while it waited for a revocation to end
	done    func(ttl int64, err error)
}

func (r *renewer) init(s *Service) {
	r.s = s
	r.queue = batching.New(batching.Config[ids.RangeID, []*renewal]{
		Send: batching.Blocking(s.work, r.send), Ended: r.ended, BatchRequests: renewBatchMax, BatchBytes: renewBytesMax, Capacity: renewalsMax,
		Meter: s.records.Pace(), Overlap: batching.Paced(renewInFlight),
	})
}

// KeepAlive gives a lease its whole time to live again. done is called exactly once, on another goroutine or
// before KeepAlive returns, and must not block. It gets the time to live in seconds, 0 if the lease does not
// exist, or an error of Records.
//
// If the lease is being revoked, done is called with 0 when it is gone, as in etcd. If that takes longer than
// Config.Timeout, done gets an error.
func (s *Service) KeepAlive(id int64, done func(ttl int64, err error)) {
	s.KeepAliveIf(nil, id, done)
}

// KeepAliveIf is KeepAlive for a client that sees only the leases that a filter selects.
func (s *Service) KeepAliveIf(filter leaseowner.Filter, id int64, done func(ttl int64, err error)) {
	if !s.work.Enter() {
		done(0, errClosing)
		return
	}
	s.renewals.submit(&renewal{id: id, filter: filter, giveUp: time.Now().Add(s.cfg.Timeout), done: func(ttl int64, err error) {
		if err == nil && ttl > 0 {
			s.metrics.renewed.Inc()
		}
		done(ttl, err)
		s.work.Leave()
	}})
}

// submit queues a renewal for the range that holds its record.
func (r *renewer) submit(w *renewal) {
	owner := r.s.records.Owner(ids.LeaseKey(w.id))
	if _, err := r.queue.Submit(owner, len(w.filter.GetNamespace()), func(batch *[]*renewal) { *batch = append(*batch, w) }); err != nil {
		w.done(0, err)
	}
}

// send makes one call for a batch, and handles its results unless it fails.
func (r *renewer) send(ctx context.Context, _ ids.RangeID, renewals *[]*renewal) error {
	batch := *renewals
	first := batch[0].giveUp
	req := &pontoonpb.RenewLeasesRequest{Ids: make([]int64, len(batch))}
	for i, w := range batch {
		req.Ids[i] = w.id
		if w.giveUp.Before(first) {
			first = w.giveUp
		}
	}
	if slices.ContainsFunc(batch, func(w *renewal) bool { return w.filter != nil }) {
		all := &pontoonpb.LeaseFilter{}
		for _, w := range batch {
			req.Filters = append(req.Filters, cmp.Or(w.filter, all))
		}
	}
	r.s.metrics.batch.Observe(float64(len(batch)))
	ctx, cancel := context.WithDeadline(ctx, first)
	defer cancel()
	var reply pontoonpb.RenewLeasesReply
	err := r.s.records.Step(ctx, ids.LeaseKey(batch[0].id), pontoonpb.RangeCall_RENEW_LEASES, req, &reply, true)
	if err == nil && len(reply.Leases) != len(batch) {
		err = &ids.UnavailableError{Reason: "the response does not match the requested leases"}
	}
	if err != nil {
		return err
	}
	for i, w := range batch {
		switch l := reply.Leases[i]; l.State {
		case pontoonpb.LeaseState_LEASE_ALIVE:
			w.done(l.Ttl, nil)
		case pontoonpb.LeaseState_LEASE_REVOKING:
			w.again = revokingBackoff.Next(w.again)
			r.later(w.again, &ids.UnavailableError{Reason: "the lease is being revoked"}, w)
		default:
			w.done(0, nil)
		}
	}
	return nil
}

// ended handles a failed call. Its renewals are retried if the range does not hold all of their records. The call has the
// deadline of the oldest renewal, so after a timeout those that still have time are retried too.
func (r *renewer) ended(batch *[]*renewal, err error) {
	if err == nil {
		return
	}
	now := time.Now()
	_, split := errors.AsType[*ids.WrongRangeError](err)
	expired := slices.ContainsFunc(*batch, func(w *renewal) bool { return !now.Before(w.giveUp) })
	var retries []*renewal
	for _, w := range *batch {
		if split || expired && now.Before(w.giveUp) {
			w.attempt++
			retries = append(retries, w)
			continue
		}
		w.done(0, err)
	}
	if len(retries) > 0 {
		r.later(backoff.Delay(retries[0].attempt-1), err, retries...)
	}
}

// later submits renewals after d. Renewals whose time is up by then end with err, and so do all if the
// service is closing.
func (r *renewer) later(d time.Duration, err error, list ...*renewal) {
	time.AfterFunc(d, func() {
		now := time.Now()
		for _, w := range list {
			if r.s.work.Context().Err() != nil || now.After(w.giveUp) {
				w.done(0, err)
			} else {
				r.submit(w)
			}
		}
	})
}
