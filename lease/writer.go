package lease

import (
	"context"
	"errors"
	"maps"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/pace"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

const (
	// A call has at most writeBatchMax writes, and takes no more once their spans have writeBytesMax bytes.
	writeBatchMax = 2048
	writeBytesMax = 256 << 10
	// Above writeQueuesKept queues, the idle ones are dropped, because their ranges may have been merged.
	writeQueuesKept = 1024
	// A write whose batch was refused more than regroupsMax times is sent alone, which finds its range in any case.
	regroupsMax = 3
)

// The limit on calls in flight to a range is writesCrowd divided by the number of its writes in progress.
var writesCrowd = threshold.New("lease.writesCrowd", 64, 1)

// writer sends grants and registrations to the ranges of their records, many with one call.
type writer struct {
	s *Service

	mu     sync.Mutex
	queues map[ids.RangeID]*writeQueue // guarded by mu
}

// writeQueue holds the writes for one range. Range 0 stands for leases whose range is not known.
type writeQueue struct {
	waiting []*write   // guarded by writer.mu
	calls   int        // guarded by writer.mu: in flight
	sent    int        // guarded by writer.mu: writes in those calls
	crowd   pace.Crowd // guarded by writer.mu
}

// write is a grant or a registration. Both are idempotent.
type write struct {
	ctx context.Context // the write is not sent after it has ended
	id  int64

	regrouped int // how often its batch was refused

	grant   *pontoonpb.GrantLeaseRequest // nil for a registration
	granted *pontoonpb.GrantLeaseReply

	register   *pontoonpb.RegisterSpanRequest // nil for a grant
	registered *pontoonpb.RegisterSpanReply

	done func(*write, error) // is called once, and must not block
}

func (r *writer) init(s *Service) { r.s, r.queues = s, make(map[ids.RangeID]*writeQueue) }

// grant sends a grant and waits for its reply.
func (r *writer) grant(ctx context.Context, req *pontoonpb.GrantLeaseRequest) (*pontoonpb.GrantLeaseReply, error) {
	result := make(chan error, 1)
	w := &write{ctx: ctx, id: req.Id, grant: req, done: func(_ *write, err error) { result <- err }}
	r.submit(w)
	select {
	case err := <-result:
		return w.granted, err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// submit sends a write, or queues it for the next call.
func (r *writer) submit(w *write) {
	if !r.s.work.Enter() {
		w.done(w, errClosing)
		return
	}
	defer r.s.work.Leave()
	if batches := r.s.cfg.Batches; batches == nil || !batches() {
		r.s.work.Start(func(work context.Context) { r.sendOne(work, w) })
		return
	}
	id := r.s.records.Owner(ids.LeaseKey(w.id))
	r.mu.Lock()
	defer r.mu.Unlock()
	q := r.queues[id]
	if q == nil {
		if len(r.queues) >= writeQueuesKept {
			maps.DeleteFunc(r.queues, func(_ ids.RangeID, q *writeQueue) bool { return q.calls == 0 })
		}
		q = &writeQueue{crowd: pace.Crowd{Meter: pace.Of(r.s.records), Size: writesCrowd.Get()}}
		r.queues[id] = q
	}
	q.waiting = append(q.waiting, w)
	r.dispatchLocked(q)
}

// dispatchLocked begins the calls that the limit allows. The caller has to be a task of the service.
func (r *writer) dispatchLocked(q *writeQueue) {
	for len(q.waiting) > 0 {
		if q.calls >= q.crowd.Limit(q.sent+len(q.waiting)) && len(q.waiting) < writeBatchMax {
			return
		}
		batch := q.take()
		q.calls, q.sent = q.calls+1, q.sent+len(batch)
		r.s.work.Start(func(work context.Context) {
			begun := time.Now()
			r.send(work, batch)
			r.returned(q, len(batch), time.Since(begun))
		})
	}
}

// take removes the next batch from the queue.
func (q *writeQueue) take() (batch []*write) {
	n := 0
	for size := 0; n < min(len(q.waiting), writeBatchMax) && size < writeBytesMax; n++ {
		span := q.waiting[n].register.GetSpan()
		size += len(span.GetStart()) + len(span.GetEnd())
	}
	if batch, q.waiting = q.waiting[:n:n], q.waiting[n:]; len(q.waiting) == 0 {
		q.waiting = nil // an idle queue must not keep its last batch in memory
	}
	return batch
}

// returned records the end of a call with n writes, which took the given time.
func (r *writer) returned(q *writeQueue, n int, took time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	q.crowd.Returned(took, q.sent+len(q.waiting))
	q.calls, q.sent = q.calls-1, q.sent-n
	r.dispatchLocked(q)
}

// send makes one call for a batch, and completes its writes.
func (r *writer) send(work context.Context, batch []*write) {
	if len(batch) == 1 {
		r.sendOne(work, batch[0])
		return
	}
	req := &pontoonpb.LeaseBatchRequest{}
	live := make([]*write, 0, len(batch))
	for _, w := range batch {
		switch {
		case w.ctx.Err() != nil:
			w.done(w, w.ctx.Err())
			continue
		case w.grant != nil:
			req.Grants = append(req.Grants, w.grant)
		default:
			req.Registrations = append(req.Registrations, w.register)
		}
		live = append(live, w)
	}
	if len(live) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(work, r.s.cfg.Timeout)
	defer cancel()
	var reply pontoonpb.LeaseBatchReply
	err := r.s.records.Step(ctx, ids.LeaseKey(live[0].id), pontoonpb.RangeCall_LEASE_BATCH, req, &reply, true)
	if _, split := errors.AsType[*ids.WrongRangeError](err); split {
		r.regroup(live)
		return
	}
	if err == nil && (len(reply.Grants) != len(req.Grants) || len(reply.Registrations) != len(req.Registrations)) {
		err = &ids.AmbiguousError{Reason: "the response does not match the requested leases"}
	}
	for _, w := range live {
		switch {
		case err != nil:
		case w.grant != nil:
			w.granted, reply.Grants = reply.Grants[0], reply.Grants[1:]
		default:
			w.registered, reply.Registrations = reply.Registrations[0], reply.Registrations[1:]
		}
		w.done(w, closingOr(work, err))
	}
}

// regroup queues the writes of a batch for their new owners, after their range has split.
func (r *writer) regroup(batch []*write) {
	for _, w := range batch {
		if w.regrouped++; w.regrouped <= regroupsMax {
			r.submit(w)
		} else {
			r.s.work.Start(func(work context.Context) { r.sendOne(work, w) })
		}
	}
}

// sendOne sends a write as a request of its own kind, which every release accepts.
func (r *writer) sendOne(work context.Context, w *write) {
	ctx, cancel := context.WithTimeout(w.ctx, r.s.cfg.Timeout)
	defer cancel()
	defer context.AfterFunc(work, cancel)()
	var err error
	if w.grant != nil {
		w.granted = &pontoonpb.GrantLeaseReply{}
		err = r.s.records.Step(ctx, ids.LeaseKey(w.id), pontoonpb.RangeCall_GRANT_LEASE, w.grant, w.granted, true)
	} else {
		w.registered = &pontoonpb.RegisterSpanReply{}
		err = r.s.records.Step(ctx, ids.LeaseKey(w.id), pontoonpb.RangeCall_REGISTER_SPAN, w.register, w.registered, true)
	}
	w.done(w, closingOr(work, err))
}

// closingOr keeps a shutdown from looking like a cancellation by the client.
func closingOr(work context.Context, err error) error {
	if work.Err() != nil && errors.Is(err, context.Canceled) {
		return errClosing
	}
	return err
}
