package leasestate

import (
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/prometheus/client_golang/prometheus"
)

// A request that refers to a lease with which its range is not registered waits outside the pipeline, until the range
// has registered or has learned that the lease does not exist.

const (
	// The first narrowSpansMax spans that a range registers with a lease stay close to the keys, so that a split does not
	// make the lease depend on another range. Each costs a round trip, so later ones are as wide as permissions allow.
	// After leaseSpansMax, the range registers all of its keys.
	narrowSpansMax  = 4
	leaseSpansMax   = narrowSpansMax + 8
	waitMax         = 5 * time.Second        // the router has given up by then
	timeoutInterval = 250 * time.Millisecond // the interval of the check for timeouts
	backoffMax      = 100 * time.Millisecond // the longest backoff between Register calls
)

// Waits holds those requests, and registers the range on their behalf.
type Waits struct {
	deps            *Deps
	leases          *Attachments
	waits, rejected prometheus.Counter

	// pending has the registrations whose AttachRequest is not evaluated yet, at most one for each lease.
	pending map[int64]*registration
	timerAt time.Time // when the pending timer schedules the worker
}

// NewWaits returns an empty set. The counters are for requests that wait, and for Prepares that it rejects.
func NewWaits(d *Deps, leases *Attachments, waits, rejected prometheus.Counter) *Waits {
	return &Waits{deps: d, leases: leases, waits: waits, rejected: rejected}
}

// Quiet reports whether no request is waiting.
func (w *Waits) Quiet() bool { return len(w.pending) == 0 }

// track makes q the pending registration of its lease. It returns false if the lease already has one.
func (w *Waits) track(q *registration) bool {
	if w.pending[q.id] != nil {
		return false
	}
	if w.pending == nil { // most ranges never see a lease
		w.pending = make(map[int64]*registration)
	}
	w.pending[q.id] = q
	return true
}

// registration is a registration in progress: a Register call to the lease's range, and then an AttachRequest that
// stores the result in this range.
type registration struct {
	id   int64
	span ids.Span
	// waiting are the requests that arrived before Register was called, and arrivedLater those that arrived later. A
	// response that the lease does not exist is not valid for the latter: it may have been granted before they
	// arrived.
	waiting, arrivedLater []*Request
	inFlight              bool
	retryAt               time.Time     // when to retry, unless it is in flight
	backoff               time.Duration // the last backoff
	attaching             bool          // Register has succeeded, and the AttachRequest is queued
	void                  bool          // a revocation or a trim was evaluated since Register was called
}

// Add makes a request wait for the missing leases, and then returns it to the queue. keys spans the keys that it
// attaches to them, with one span for all leases or one for each. It is the zero span if there are none.
func (w *Waits) Add(p *Request, missing []int64, keys ...ids.Span) {
	w.waits.Inc()
	for i, id := range missing {
		q := w.pending[id]
		switch {
		case q == nil:
			q = &registration{id: id, span: w.toRegister(id, keys[min(i, len(keys)-1)]), waiting: []*Request{p}}
			w.track(q)
			p.left++
			w.send(q)
		case q.attaching:
			continue // the registration is in the queue
		case q.inFlight:
			q.arrivedLater = append(q.arrivedLater, p)
			p.left++
		default:
			q.waiting = append(q.waiting, p)
			p.left++
		}
	}
	if p.left == 0 {
		w.deps.Queue.Push(p)
	}
}

// toRegister returns the span of a new registration.
func (w *Waits) toRegister(id int64, keys ids.Span) ids.Span {
	all, earlier := w.deps.Worker.Descriptor().Span, w.leases.of(id)
	if len(earlier) >= leaseSpansMax {
		return all
	}
	if keys.Start == nil { // the request only needs to know that the lease exists
		keys = ids.Span{Start: all.Start, End: ids.Next(all.Start)}
	}
	span := w.deps.Service.Cover(keys).Intersect(all)
	if len(earlier) < narrowSpansMax {
		return shorten(withSiblings(keys, earlier)).Intersect(span)
	}
	return span
}

// withSiblings widens a span to the longest prefix that it shares with an earlier registration, where the lease is
// likely to get more keys.
func withSiblings(keys ids.Span, earlier []*Registration) ids.Span {
	longest := 0
	for _, g := range earlier {
		n := 0
		for n < min(len(keys.Start), len(g.span.Start)) && keys.Start[n] == g.span.Start[n] {
			n++
		}
		longest = max(longest, n)
	}
	if longest <= len(ids.UserSpace.Start) {
		return keys
	}
	return ids.Hull(keys, ids.PrefixSpan(keys.Start[:longest]))
}

// send calls Register. The lease service limits the calls, separately for each lease range.
func (w *Waits) send(q *registration) {
	q.inFlight, q.void = true, false
	q.waiting, q.arrivedLater = append(q.waiting, q.arrivedLater...), nil
	w.deps.Service.Register(q.id, q.span, func(state pontoonpb.LeaseState, incarnation uint64, err error) {
		w.deps.Worker.Post(func() { w.handleResult(q, state, incarnation, err) })
	})
}

// handleResult handles the result of Register.
func (w *Waits) handleResult(q *registration, state pontoonpb.LeaseState, incarnation uint64, err error) {
	q.inFlight = false
	switch {
	case err != nil:
		w.retryLater(q, 2*w.deps.Service.RetryPause())
	case state == pontoonpb.LeaseState_LEASE_REVOKING:
		// A transaction may hold the lease's lock in another range, where the revocation waits for it. So no
		// Prepare may wait here.
		w.fail(q, (*Request).IsPrepare, w.rejectRevoking)
		w.retryLater(q, w.deps.Service.RetryPause()/2)
	case state == pontoonpb.LeaseState_LEASE_UNKNOWN:
		waited, late := q.waiting, q.arrivedLater
		q.waiting, q.arrivedLater = nil, nil
		for _, p := range waited {
			p.noteAbsent(q.id)
			w.release(p)
		}
		if q.waiting = late; len(late) > 0 {
			w.send(q)
		} else {
			delete(w.pending, q.id)
		}
	case q.void:
		w.send(q)
	default:
		w.queueAttach(q, incarnation)
	}
}

// queueAttach puts a registration into the queue, and behind it the requests that wait for it.
func (w *Waits) queueAttach(q *registration, incarnation uint64) {
	q.attaching = true
	p := w.deps.Queue.PushInternal(&pontoonpb.AttachRequest{Registration: &pontoonpb.LeaseRegistration{
		Id: q.id, Incarnation: incarnation, Span: wire.SpanToProto(q.span),
	}})
	p.registration = q
	for _, p := range append(q.waiting, q.arrivedLater...) {
		w.release(p)
	}
	q.waiting, q.arrivedLater = nil, nil
}

// release ends one of the waits of a request. After the last one, the request is queued again.
func (w *Waits) release(p *Request) {
	if p.left--; p.left == 0 && !p.failed {
		w.deps.Queue.Push(p)
	}
}

// retryLater retries Register with exponential backoff, because the lease's range may be overloaded.
func (w *Waits) retryLater(q *registration, least time.Duration) {
	q.backoff = max(least, min(2*q.backoff, backoffMax))
	q.retryAt = w.deps.Clock.Now().Add(q.backoff)
	w.wakeIn(q.backoff)
}

// wakeIn schedules the worker for a Tick after at most wait.
func (w *Waits) wakeIn(wait time.Duration) {
	now := w.deps.Clock.Now()
	if due := now.Add(wait); w.timerAt.Before(now) || due.Before(w.timerAt) {
		w.timerAt = due
		w.deps.Worker.Turn(wait + time.Microsecond)
	}
}

// Tick retries the registrations that are due, and rejects requests that have waited too long.
func (w *Waits) Tick() {
	if w.Quiet() {
		return
	}
	now := w.deps.Clock.Now()
	if w.timerAt.After(now) {
		return
	}
	wait := timeoutInterval
	for _, q := range w.pending {
		w.fail(q, func(p *Request) bool { return now.Sub(p.Arrived) > waitMax }, func(p *Request) {
			w.deps.Queue.Finish(p, nil, &ids.NotAppendedError{Range: w.deps.Worker.Descriptor().ID, Reason: "waited too long for its lease"})
		})
		switch {
		case q.inFlight || q.attaching:
		case len(q.waiting)+len(q.arrivedLater) == 0:
			delete(w.pending, q.id)
		case !q.retryAt.After(now):
			w.send(q)
		default:
			wait = min(wait, q.retryAt.Sub(now))
		}
	}
	w.wakeIn(wait)
}

func (w *Waits) reject(p *Request, reason string) {
	w.rejected.Inc()
	w.deps.Queue.Finish(p, &pontoonpb.PrepareReply{Refused: true, Reason: reason}, nil)
}

// rejectRevoking rejects a Prepare whose lease is being revoked. That may take long, so a batch of transactions gets
// one retry, and is then told to go on without the members that have leases.
func (w *Waits) rejectRevoking(p *Request) {
	op := p.Op.(*pontoonpb.PrepareRequest)
	stuck := op.LockWaitMs > 0 && op.Attempt.GetNumber() > 0
	w.rejected.Inc()
	w.deps.Queue.Finish(p, &pontoonpb.PrepareReply{Refused: true, Stuck: stuck, Reason: "its lease is being revoked"}, nil)
}

// RejectPrepare rejects an attempt's Prepare that waits for leases.
func (w *Waits) RejectPrepare(a ids.Attempt, reason string) {
	for _, q := range w.pending {
		w.fail(q, func(p *Request) bool {
			op, ok := p.Op.(*pontoonpb.PrepareRequest)
			return ok && wire.AttemptFromProto(op.Attempt) == a
		}, func(p *Request) { w.reject(p, reason) })
	}
}

// fail removes the requests for which fn is true from a registration, and calls end once for each.
func (w *Waits) fail(q *registration, fn func(*Request) bool, end func(*Request)) {
	fail := func(p *Request) bool {
		if !fn(p) {
			return false
		}
		if !p.failed { // it may wait for several leases
			p.failed = true
			end(p)
		}
		return true
	}
	q.waiting, q.arrivedLater = slices.DeleteFunc(q.waiting, fail), slices.DeleteFunc(q.arrivedLater, fail)
}

// Abandon fails all requests that wait for leases with why.
func (w *Waits) Abandon(why error) {
	for _, q := range w.pending {
		w.fail(q, func(*Request) bool { return true }, func(p *Request) { w.deps.Queue.Finish(p, nil, why) })
	}
}

// Void voids the pending registration of a lease, because a revocation or a trim is being evaluated.
func (w *Waits) Void(id int64) {
	if q := w.pending[id]; q != nil {
		q.void = true
	}
}

// Dequeued forgets the registration of an AttachRequest that has left the queue. It ignores other requests.
func (w *Waits) Dequeued(p *Request) {
	if q := p.registration; q != nil && w.pending[q.id] == q {
		delete(w.pending, q.id)
	}
}

// Attach evaluates an AttachRequest, and adds its registration to the table. It returns nil if the registration is
// void. The requests that wait for it are behind it in the queue, and start another one.
func (w *Waits) Attach(p *Request, op *pontoonpb.AttachRequest) *Registration {
	q := p.registration
	g := &Registration{id: op.Registration.Id, incarnation: op.Registration.Incarnation}
	g.span = wire.SpanFromProto(op.Registration.Span).Intersect(w.deps.Worker.Descriptor().Span)
	w.Dequeued(p)
	if q.void || g.span.Empty() {
		return nil
	}
	g.at = g.span.Start
	w.leases.Add(g)
	return g
}

// UndoAttach is the inverse of Attach, for a request that returns to the queue.
func (w *Waits) UndoAttach(p *Request, g *Registration) {
	w.leases.Remove(g)
	// A revocation may now come before the request, and must be able to void it.
	if !w.track(p.registration) {
		p.registration.void = true
	}
}
