package lease

import (
	"context"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/revision/pace"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
)

const (
	// expiredMax bounds the expired leases of one range that wait here to be revoked. A lease above the limit is
	// dropped: the leader of its record's range reports it again.
	expiredMax = 1 << 16
	// An expired lease may have keys in a range that has no leader. If its revocation takes longer than slowAfter, it
	// stops counting against RevokeConcurrency. At most slowMax revocations are exempt at a time.
	slowAfter = 250 * time.Millisecond
	slowMax   = 1024
	// burstMax is how many revocations of expired leases may begin at once after a pause.
	burstMax = 32
)

// expiredQueue holds the expired leases of one range. It exists while a goroutine runs pace for it.
type expiredQueue struct {
	id      ids.RangeID
	waiting []name // guarded by revocations.mu: oldest first, including some that have moved to another queue
}

// Expired implements rangegroup.Leases: a lease has expired, or its revocation was begun and has not ended.
func (s *Service) Expired(in ids.RangeID, lease int64, incarnation uint64) {
	r, n := &s.ends, name{lease, incarnation}
	r.mu.Lock()
	defer r.mu.Unlock()
	q := r.queues[in]
	// After a split or a merge, a waiting lease moves to the queue of its new range.
	if current, known := r.known[n]; known && (current == nil || current == q) {
		return
	}
	if q == nil {
		q = &expiredQueue{id: in}
		if !s.work.Run(func(ctx context.Context) { r.pace(ctx, q) }) {
			return
		}
		r.queues[in] = q
	}
	if len(q.waiting) < expiredMax {
		r.known[n], q.waiting = q, append(q.waiting, n)
	}
}

// pace begins the revocations of a range's expired leases. RevokeRate and RevokeConcurrency limit them, so that
// they do not slow down other requests.
func (r *revocations) pace(ctx context.Context, q *expiredQueue) {
	due := time.Now() // when the next may begin
	for {
		n, each, ok := r.next(q)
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
			if !r.s.expire(ctx, n) {
				r.abandon(q)
			}
			r.forget(n)
			leave()
		})
		if !started {
			return
		}
	}
}

// next removes the oldest waiting lease of a queue, and returns it with the pause before the one after it. If
// none waits, it removes the queue.
func (r *revocations) next(q *expiredQueue) (n name, pause time.Duration, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	pause = time.Second / time.Duration(r.s.cfg.RevokeRate)
	if saturated := pace.Of(r.s.records).Linger() > 0; saturated {
		pause *= time.Duration(len(r.queues)) // clients need the CPUs, so all ranges share one rate
	}
	for len(q.waiting) > 0 {
		if n, q.waiting = q.waiting[0], q.waiting[1:]; r.known[n] == q {
			r.known[n] = nil
			return n, pause, true
		}
	}
	delete(r.queues, q.id)
	return name{}, 0, false
}

// abandon empties the queue of an unavailable range, whose leases would otherwise take the concurrency slots that other
// ranges need. Its leader reports them again.
func (r *revocations) abandon(q *expiredQueue) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, n := range q.waiting {
		if r.known[n] == q {
			delete(r.known, n)
		}
	}
	q.waiting = nil
}

func (r *revocations) waitingLocked() (n int) {
	for _, q := range r.queues {
		n += len(q.waiting)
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

// expire ends a lease if it has really expired. If that fails, the leader of its record's range reports the
// lease again. It returns false if that range did not respond.
func (s *Service) expire(ctx context.Context, n name) (responded bool) {
	marking, cancel := context.WithTimeout(auth.AsNode(ctx), s.cfg.Timeout)
	defer cancel()
	var reply pontoonpb.MarkLeaseReply
	req := &pontoonpb.MarkLeaseRequest{Id: n.id, Incarnation: n.incarnation, Expired: true}
	err := s.records.Step(marking, ids.LeaseKey(n.id), pontoonpb.RangeCall_MARK_LEASE, req, &reply, true)
	if responded = err == nil; responded && reply.State == pontoonpb.LeaseState_LEASE_REVOKING {
		f := s.ends.join(n, &reply)
		<-f.done
		if err = f.err; err == nil {
			s.metrics.expired.Inc()
		}
		// If the lease was marked already, this only completes what a client or an earlier attempt began.
		if !reply.Already && s.cfg.Expired != nil {
			s.cfg.Expired(n.id, f.revision, f.err)
		}
	}
	if err != nil && marking.Err() == nil {
		s.log.Info("failed to revoke an expired lease; will retry", zap.Int64("lease", n.id), zap.Error(err))
	}
	return responded
}
