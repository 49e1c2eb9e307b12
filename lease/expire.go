package lease

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/flow/breaker"
	"github.com/pontoon-kv/pontoon/internal/flow/fairqueue"
	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"go.uber.org/zap"
)

const (
	// expiredMax bounds the expired leases of one range that wait here to be revoked. A lease above the limit is
	// dropped: the leader of its record's range reports it again. A tenant may always have expiredReserve, so that
	// another's backlog does not keep it out of the queue.
	expiredMax     = 1 << 16
	expiredReserve = 1 << 10
	// If a revocation takes longer than slowAfter, its ranges are probed, and it stops counting against
	// RevokeConcurrency. At most slowMax revocations are exempt at a time.
	slowAfter = 250 * time.Millisecond
	// burstMax is how many revocations of expired leases may begin at once after a pause.
	burstMax = 32
)

var (
	revokeConcurrencyDefault = threshold.New("lease.revokeConcurrencyDefault", 64, 1)
	slowMax                  = threshold.New("lease.slowMax", 1024, 1)
)

// expiredQueue holds the expired leases of one lease range, or those that are parked until a stall is over. It exists
// while a goroutine runs pace for it.
type expiredQueue struct {
	id    ids.RangeID
	stall *breaker.Stall
	// waiting is guarded by revocations.mu. It has each tenant's leases, oldest first, including some that have moved to
	// another queue.
	waiting fairqueue.Queue[leaseowner.Owner, *queuedExpiry]
}

type queuedExpiry struct {
	expiry
	entry fairqueue.Entry[leaseowner.Owner, *queuedExpiry]
}

func (q *expiredQueue) push(e expiry) {
	queued := &queuedExpiry{expiry: e}
	q.waiting.Push(e.tenant, &queued.entry, queued)
}

// pop removes the oldest lease of the tenant whose turn it is.
func (q *expiredQueue) pop() expiry {
	f := q.waiting.Next()
	queued := f.Front()
	q.waiting.Remove(&queued.entry)
	q.waiting.EndTurn(f)
	return queued.expiry
}

func (q *expiredQueue) accepts(tenant leaseowner.Owner) bool {
	f := q.waiting.Flow(tenant)
	return q.waiting.Len() < expiredMax || f == nil || f.Len() < expiredReserve
}

// expiry is a lease in an expiredQueue.
type expiry struct {
	name
	tenant leaseowner.Owner
	report bool // this node has marked it, and has yet to call Config.Expired
}

// Expired implements rangegroup.Leases: a lease has expired, or its revocation was begun and has not ended.
// The tenants with expired leases take turns.
func (s *Service) Expired(in ids.RangeID, lease int64, incarnation uint64, owner leaseowner.Owner) {
	r, n := &s.ends, name{lease, incarnation}
	r.mu.Lock()
	defer r.mu.Unlock()
	q := r.queues[in]
	// After a split or a merge, a waiting lease moves to the queue of its new range.
	if current, known := r.known[n]; known && (current == nil || current == q || current.stall != nil) {
		return
	}
	if q == nil {
		q = &expiredQueue{id: in}
		if !s.work.Run(func(ctx context.Context) { r.pace(ctx, q) }) {
			return
		}
		r.queues[in] = q
	}
	if tenant := owner.Tenant(); q.accepts(tenant) {
		r.known[n] = q
		q.push(expiry{name: n, tenant: tenant})
	}
}

// park sets a marked lease aside until a stall is over. Its repeated reports are ignored meanwhile, so it takes
// neither a slot nor a share of the rate. A lease is parked at most once, and needs less memory than its record.
func (r *revocations) park(e expiry, st *breaker.Stall) {
	r.mu.Lock()
	defer r.mu.Unlock()
	q := r.parked[st]
	if q == nil {
		q = &expiredQueue{stall: st}
		r.parked[st] = q
		r.s.work.Start(func(ctx context.Context) {
			select {
			case <-st.Over():
				r.pace(ctx, q)
			case <-ctx.Done():
			}
		})
	}
	r.known[e.name] = q
	q.push(e)
}

// pace begins the revocations of a range's expired leases. RevokeRate and RevokeConcurrency limit them, so that
// they do not slow down other requests.
func (r *revocations) pace(ctx context.Context, q *expiredQueue) {
	due := time.Now() // when the next may begin
	for {
		e, each, ok := r.next(q)
		if !ok {
			return
		}
		now := time.Now()
		if earliest := now.Add(-burstMax * each); due.Before(earliest) {
			due = earliest
		}
		if due.After(now) && !clock.Sleep(ctx, due.Sub(now)) {
			return
		}
		due = due.Add(each)
		select {
		case r.slots <- struct{}{}:
		case <-ctx.Done():
			return
		}
		started := r.s.work.Run(func(ctx context.Context) {
			leave := r.stepAside()
			r.expire(ctx, q, e)
			leave()
		})
		if !started {
			return
		}
	}
}

// next removes the next waiting lease of a queue, and returns it with the pause before the one after it. If
// none waits, it removes the queue.
func (r *revocations) next(q *expiredQueue) (e expiry, pause time.Duration, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	pause = time.Second / time.Duration(r.s.cfg.RevokeRate)
	if saturated := r.s.records.Pace().Linger() > 0; saturated {
		pause *= time.Duration(max(len(r.queues), 1)) // clients need the CPUs, so all ranges share one rate
	}
	for q.waiting.Len() > 0 {
		if e = q.pop(); r.known[e.name] == q {
			r.known[e.name] = nil
			return e, pause, true
		}
	}
	if q.stall != nil {
		delete(r.parked, q.stall)
	} else {
		delete(r.queues, q.id)
	}
	return expiry{}, 0, false
}

// abandon empties the queue of an unavailable range, whose leases would otherwise take the concurrency slots that other
// ranges need. Its leader reports them again.
func (r *revocations) abandon(q *expiredQueue) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for q.waiting.Len() > 0 {
		if e := q.pop(); r.known[e.name] == q {
			delete(r.known, e.name)
		}
	}
}

func (r *revocations) waitingLocked() (n int) {
	for _, q := range r.queues {
		n += q.waiting.Len()
	}
	for _, q := range r.parked {
		n += q.waiting.Len()
	}
	return n
}

func (r *revocations) forget(n name) {
	r.mu.Lock()
	delete(r.known, n)
	r.mu.Unlock()
}

// stepAside frees the concurrency slot of a slow revocation: after slowAfter it exchanges the revocation's token of
// r.slots for one of r.slow. leave releases the token that the revocation holds by then.
func (r *revocations) stepAside() (leave func()) {
	var mu sync.Mutex
	slots := r.slots // guarded by mu; nil: the token was returned
	var timer *time.Timer
	mu.Lock()
	defer mu.Unlock()
	timer = time.AfterFunc(slowAfter, func() {
		mu.Lock()
		defer mu.Unlock()
		if slots == nil {
			return
		}
		select {
		case r.slow <- struct{}{}:
			<-slots
			slots = r.slow
		default:
			timer.Reset(slowAfter)
		}
	})
	return func() {
		mu.Lock()
		defer mu.Unlock()
		timer.Stop()
		<-slots
		slots = nil
	}
}

// expire ends a lease of a queue if it has really expired. If that fails, the lease is parked, or the leader of its
// record's range reports it again.
func (r *revocations) expire(ctx context.Context, q *expiredQueue, e expiry) {
	s := r.s
	marked, err := s.markExpired(ctx, e.name)
	revision := ids.Revision(marked.Revision)
	switch {
	case err != nil && q.stall == nil:
		r.abandon(q)
	case err == nil && marked.State == pontoonpb.LeaseState_LEASE_REVOKING:
		// If the lease was marked already, this only completes what a client or an earlier attempt began.
		e.report = e.report || !marked.Already
		revision, err = r.endExpired(ctx, q, e.name, marked)
		if st, stalled := errors.AsType[*breaker.Stall](err); stalled {
			r.park(e, st)
			return
		}
	}
	r.forget(e.name)
	if e.report {
		s.cfg.Expired(e.id, revision, err)
	}
	if _, stalled := errors.AsType[*breaker.Stall](err); err != nil && !stalled && ctx.Err() == nil {
		s.log.Info("failed to revoke an expired lease; will retry", zap.Int64("lease", e.id), zap.Error(err))
	}
}

// markExpired begins the revocation of a lease, unless it was renewed in time.
func (s *Service) markExpired(ctx context.Context, n name) (*pontoonpb.MarkLeaseReply, error) {
	ctx, cancel := context.WithTimeout(auth.AsNode(ctx), s.cfg.Timeout)
	defer cancel()
	req, reply := &pontoonpb.MarkLeaseRequest{Id: n.id, Incarnation: n.incarnation, Expired: true}, &pontoonpb.MarkLeaseReply{}
	return reply, s.stalls.try(ctx, []ids.Span{ids.LeaseRecordSpan(n.id)}, func(ctx context.Context) error {
		return s.records.Step(ctx, ids.LeaseKey(n.id), pontoonpb.RangeCall_MARK_LEASE, req, reply, true)
	})
}

// endExpired deletes the keys and the record of a marked lease.
func (r *revocations) endExpired(
	ctx context.Context, q *expiredQueue, n name, marked *pontoonpb.MarkLeaseReply,
) (ids.Revision, error) {
	if q.stall == nil {
		if st := r.s.stalls.suspect(ctx, wire.SpansFromProto(marked.Spans)); st != nil {
			return 0, st
		}
	}
	f := r.join(n, marked)
	if <-f.done; f.err == nil {
		r.s.metrics.expired.Inc()
	}
	return f.revision, f.err
}
