package lease

import (
	"context"
	"errors"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/batching"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

const (
	// These limit the writes of one call, and the bytes of their spans and owners.
	writeBatchMax = 2048
	writeBytesMax = 256 << 10
	// These limit the writes in progress for one range. Each one that is sent alone takes a goroutine.
	writesMax       = 1 << 17
	singleWritesMax = 8192
	// A write whose batch was refused more than regroupsMax times is sent alone, which finds its range in any case.
	regroupsMax = 3
)

// The limit on calls in flight to a range is writesCrowd divided by the number of its writes in progress.
var writesCrowd = threshold.New("lease.writesCrowd", 64, 1)

// writer sends grants and registrations to the ranges of their records, many with one call.
type writer struct {
	s *Service
	// Range 0 stands for leases whose range is not known.
	batched, single *batching.Queue[ids.RangeID, []*write]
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

func (r *writer) init(s *Service) {
	r.s = s
	send := batching.Blocking(s.work, r.send)
	r.batched = batching.New(batching.Config[ids.RangeID, []*write]{
		Send: send, Ended: r.ended, BatchRequests: writeBatchMax, BatchBytes: writeBytesMax, Capacity: writesMax,
		Meter: s.records.Pace(), CrowdSize: writesCrowd.Get(),
		Overlap:  func(f *batching.Flow) bool { return f.Calls < f.Crowd.Limit(f.Requests) },
		Returned: func(f *batching.Flow, _ *[]*write, took time.Duration) { f.Crowd.Returned(took, f.Requests) },
	})
	r.single = batching.New(batching.Config[ids.RangeID, []*write]{
		Send: send, Ended: r.ended, BatchRequests: 1, Capacity: singleWritesMax,
		Overlap: func(*batching.Flow) bool { return true },
	})
}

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
	queue := r.batched
	if w.regrouped > regroupsMax {
		queue = r.single
	}
	owner, span := r.s.records.Owner(ids.LeaseKey(w.id)), w.register.GetSpan()
	add := func(batch *[]*write) { *batch = append(*batch, w) }
	size := len(span.GetStart()) + len(span.GetEnd()) + proto.Size(w.grant.GetOwner())
	if _, err := queue.Submit(owner, size, add); err != nil {
		w.done(w, err)
	}
}

// send drops the canceled writes of a batch, makes one call for the others, and stores their replies.
func (r *writer) send(work context.Context, _ ids.RangeID, batch *[]*write) error {
	req := &pontoonpb.LeaseBatchRequest{}
	live := (*batch)[:0]
	for _, w := range *batch {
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
	switch *batch = live; len(live) {
	case 0:
		return nil
	case 1:
		return r.sendOne(work, live[0])
	}
	ctx, cancel := context.WithTimeout(work, r.s.cfg.Timeout)
	defer cancel()
	var reply pontoonpb.LeaseBatchReply
	if err := r.s.records.Step(ctx, ids.LeaseKey(live[0].id), pontoonpb.RangeCall_LEASE_BATCH, req, &reply, true); err != nil {
		return err
	}
	if len(reply.Grants) != len(req.Grants) || len(reply.Registrations) != len(req.Registrations) {
		return &ids.AmbiguousError{Reason: "the response does not match the requested leases"}
	}
	for _, w := range live {
		if w.grant != nil {
			w.granted, reply.Grants = reply.Grants[0], reply.Grants[1:]
		} else {
			w.registered, reply.Registrations = reply.Registrations[0], reply.Registrations[1:]
		}
	}
	return nil
}

// ended completes the writes of a batch, or queues them for their new ranges after a split.
func (r *writer) ended(batch *[]*write, err error) {
	_, split := errors.AsType[*ids.WrongRangeError](err)
	for _, w := range *batch {
		if split && len(*batch) > 1 {
			w.regrouped++
			r.submit(w)
		} else {
			w.done(w, closingOr(r.s.work.Context(), err))
		}
	}
}

// sendOne sends a write as a request of its own kind.
func (r *writer) sendOne(work context.Context, w *write) error {
	ctx, cancel := context.WithTimeout(w.ctx, r.s.cfg.Timeout)
	defer cancel()
	defer context.AfterFunc(work, cancel)()
	if w.grant != nil {
		w.granted = &pontoonpb.GrantLeaseReply{}
		return r.s.records.Step(ctx, ids.LeaseKey(w.id), pontoonpb.RangeCall_GRANT_LEASE, w.grant, w.granted, true)
	}
	w.registered = &pontoonpb.RegisterSpanReply{}
	return r.s.records.Step(ctx, ids.LeaseKey(w.id), pontoonpb.RangeCall_REGISTER_SPAN, w.register, w.registered, true)
}

// closingOr keeps a shutdown from looking like a cancellation by the client.
func closingOr(work context.Context, err error) error {
	if work.Err() != nil && errors.Is(err, context.Canceled) {
		return errClosing
	}
	return err
}
