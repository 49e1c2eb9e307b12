package lease

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/retry"
	"github.com/pontoon-kv/pontoon/internal/revision/pace"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

const (
	// renewBatchMax bounds the leases that one call renews, renewInFlight the calls under way to one range.
	// Renewals that arrive meanwhile share the next call, so calls grow with the load. On a slow network, more
	// calls begin at the pace of renewQueue.window.
	renewBatchMax = 4096
	renewInFlight = 4
	// renewalsMax bounds the renewals for one range that are not answered yet.
	renewalsMax = 1 << 17
)

// revokingBackoff spaces the renewals of a lease that is being revoked. They are retried until it is gone.
var revokingBackoff = retry.Backoff{Min: 5 * time.Millisecond, Max: 100 * time.Millisecond}

// renewer keeps leases alive, many with one call.
type renewer struct {
	s       *Service
	pending rangeLimit

	mu     sync.Mutex
	queues map[ids.RangeID]*renewQueue // guarded by mu: those that are not empty
}

// renewQueue holds the renewals for one range. Range 0 stands for leases whose range is not known.
type renewQueue struct {
	id      ids.RangeID
	waiting []*renewal  // guarded by renewer.mu
	running int         // guarded by renewer.mu: calls under way
	window  pace.Window // guarded by renewer.mu
}

// renewal is one request to keep a lease alive. It belongs to the goroutine that works on it.
type renewal struct {
	id      int64
	giveUp  time.Time
	attempt int
	again   time.Duration // the last backoff while it waited for a revocation to end
	done    func(ttl int64, err error)
}

func (r *renewer) init(s *Service) {
	r.s, r.queues = s, make(map[ids.RangeID]*renewQueue)
}

// KeepAlive gives a lease its whole time to live again. done is called exactly once, on another goroutine or
// before KeepAlive returns, and must not block. It gets the time to live in seconds, 0 if the lease does not
// exist, or an error of Records.
//
// If the lease is being revoked, done is called with 0 when it is gone, as in etcd. If that takes longer than
// Config.Timeout, done gets an error.
func (s *Service) KeepAlive(id int64, done func(ttl int64, err error)) {
	r, owner := &s.renewals, s.records.Owner(ids.LeaseKey(id))
	switch {
	case !r.pending.acquire(owner, renewalsMax):
		done(0, &ids.UnavailableError{Reason: "too many leases are being kept alive"})
		return
	case !s.work.Enter():
		r.pending.release(owner)
		done(0, errClosing)
		return
	}
	r.submit(&renewal{id: id, giveUp: time.Now().Add(s.cfg.Timeout), done: func(ttl int64, err error) {
		r.pending.release(owner)
		if err == nil && ttl > 0 {
			s.metrics.renewed.Inc()
		}
		done(ttl, err)
		s.work.Leave()
	}})
}

// submit queues renewals for the ranges that hold the records.
func (r *renewer) submit(list ...*renewal) {
	var start []*renewQueue
	r.mu.Lock()
	for _, w := range list {
		id := r.s.records.Owner(ids.LeaseKey(w.id))
		q := r.queues[id]
		if q == nil {
			q = &renewQueue{id: id}
			q.window = pace.Window{Meter: pace.Of(r.s.records), Wake: func() { r.wake(q) }}
			r.queues[id] = q
		}
		if q.waiting = append(q.waiting, w); len(q.waiting) == 1 && q.admit() {
			start = append(start, q)
		}
	}
	r.mu.Unlock()
	for _, q := range start {
		r.start(q)
	}
}

// admit reports whether another call may begin, and counts it if so.
func (q *renewQueue) admit() bool {
	if q.running >= renewInFlight && !q.window.Open(q.running) {
		return false
	}
	q.running++
	q.window.Sent()
	return true
}

// wake begins a paced call if renewals are still waiting.
func (r *renewer) wake(q *renewQueue) {
	r.mu.Lock()
	admitted := len(q.waiting) > 0 && q.admit()
	r.mu.Unlock()
	if admitted {
		r.start(q)
	}
}

func (r *renewer) start(q *renewQueue) {
	if !r.s.work.Run(func(ctx context.Context) { r.run(ctx, q) }) {
		r.run(r.s.work.Context(), q) // fails them all: the context has ended
	}
}

// run sends the renewals of a queue until it is empty.
func (r *renewer) run(ctx context.Context, q *renewQueue) {
	for {
		r.mu.Lock()
		batch := q.waiting
		q.waiting = nil
		if len(batch) > renewBatchMax {
			batch, q.waiting = batch[:renewBatchMax:renewBatchMax], batch[renewBatchMax:]
		}
		if len(batch) == 0 {
			if q.running--; q.running == 0 {
				delete(r.queues, q.id)
			}
			r.mu.Unlock()
			return
		}
		r.mu.Unlock()
		r.send(ctx, batch)
	}
}

func (r *renewer) send(ctx context.Context, batch []*renewal) {
	first := batch[0].giveUp
	req := &pontoonpb.RenewLeasesRequest{Ids: make([]int64, len(batch))}
	for i, w := range batch {
		req.Ids[i] = w.id
		if w.giveUp.Before(first) {
			first = w.giveUp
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
		r.failed(batch, err, ctx.Err() == context.DeadlineExceeded)
		return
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
}

// failed ends renewals with an error. Those that were sent to a range that does not hold all of the records are retried
// instead. expired means that the oldest renewal has timed out; those that still have time are then retried too.
func (r *renewer) failed(batch []*renewal, err error, expired bool) {
	var wrong *ids.WrongRangeError
	now := time.Now()
	var anew []*renewal
	for _, w := range batch {
		if errors.As(err, &wrong) || expired && now.Before(w.giveUp) {
			w.attempt++
			anew = append(anew, w)
			continue
		}
		w.done(0, err)
	}
	if len(anew) > 0 {
		r.later(backoff.Delay(anew[0].attempt-1), err, anew...)
	}
}

// later submits renewals after d. Renewals whose time is up by then end with err, and so do all if the
// service is closing.
func (r *renewer) later(d time.Duration, err error, list ...*renewal) {
	time.AfterFunc(d, func() {
		now := time.Now()
		var live []*renewal
		for _, w := range list {
			if r.s.work.Context().Err() != nil || now.After(w.giveUp) {
				w.done(0, err)
			} else {
				live = append(live, w)
			}
		}
		r.submit(live...)
	})
}
