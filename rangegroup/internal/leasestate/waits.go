package leasestate

import (
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/prometheus/client_golang/prometheus"
)

// Requests that name a lease without a registration wait outside the pipeline, until it is known whether the
// lease exists.

const (
	// leaseAsksMax limits the in-flight questions of one range. Others wait.
	leaseAsksMax = 1024
	// leaseSpansMax is how many registrations of a lease a range has. After that it makes one for all keys.
	leaseSpansMax    = 8
	waitMax          = 5 * time.Second        // the router has given up by then
	leaseLookRepeat  = 250 * time.Millisecond // how often requests that have waited too long are looked for
	leaseAskPauseMax = 100 * time.Millisecond // between two tries of a question
)

// Waits holds those requests, and asks the ranges with the leases' records on their behalf.
type Waits struct {
	deps            *Deps
	leases          *Attachments
	waits, rejected prometheus.Counter

	// asking are the questions whose registration is not evaluated yet, one for each lease.
	asking map[int64]*registration
	later  []*registration // not asked yet, because too many are in flight
	asked  int             // questions in flight
	look   time.Time       // when a timer will ask for a turn, for watch
}

// NewWaits returns an empty set. The counters are for requests that wait, and for Prepares that it rejects.
func NewWaits(d *Deps, leases *Attachments, waits, rejected prometheus.Counter) *Waits {
	return &Waits{deps: d, leases: leases, waits: waits, rejected: rejected}
}

// Quiet reports whether no request is waiting.
func (w *Waits) Quiet() bool { return len(w.asking) == 0 }

// track makes q the question of its lease. It returns false if the lease already has one.
func (w *Waits) track(q *registration) bool {
	if w.asking[q.id] != nil {
		return false
	}
	if w.asking == nil { // most ranges never see a lease
		w.asking = make(map[int64]*registration)
	}
	w.asking[q.id] = q
	return true
}

// question asks the range that holds a lease's record for a registration.
type registration struct {
	id   int64
	span ids.Span
	// waiting are the requests that came before the question was asked, askedAfter those that came after. The
	// answer that there is no such lease does not count for the latter: the lease may have been granted
	// before they came.
	waiting, askedAfter []*Request
	underWay            bool
	deferred            bool          // not asked yet, because too many are in flight
	again               time.Time     // not in flight: when to ask
	pause               time.Duration // the last wait before another try
	attaching           bool          // answered: the registration is in the queue
	void                bool          // a revocation has passed the pipeline since it was asked
}

// Add makes a request wait outside the pipeline, until it is known of each missing lease whether it exists.
// keys has all keys that the request attaches to them; it is the zero span if there are none.
func (w *Waits) Add(p *Request, missing []int64, keys ids.Span) {
	w.waits.Inc()
	for _, id := range missing {
		q := w.asking[id]
		switch {
		case q == nil:
			q = &registration{id: id, span: w.toRegister(id, keys), waiting: []*Request{p}}
			w.track(q)
			p.left++
			w.ask(q)
		case q.attaching:
			continue // the registration is in the queue
		case q.underWay:
			q.askedAfter = append(q.askedAfter, p)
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
	all := w.deps.Worker.Descriptor().Span
	if keys.Start == nil || len(w.leases.of(id)) >= leaseSpansMax {
		return all
	}
	return w.deps.Service.Cover(keys).Intersect(all)
}

// ask asks the range that holds the lease's record for a registration.
func (w *Waits) ask(q *registration) {
	if w.asked >= leaseAsksMax {
		w.later, q.deferred = append(w.later, q), true
		return
	}
	w.asked++
	q.underWay, q.deferred, q.void = true, false, false
	q.waiting, q.askedAfter = append(q.waiting, q.askedAfter...), nil
	w.deps.Service.Register(q.id, q.span, func(state pontoonpb.LeaseState, incarnation uint64, err error) {
		w.deps.Worker.Post(func() { w.answered(q, state, incarnation, err) })
	})
}

// answered handles the answer to a question.
func (w *Waits) answered(q *registration, state pontoonpb.LeaseState, incarnation uint64, err error) {
	w.asked--
	q.underWay = false
	switch {
	case err != nil:
		w.askLater(q, 2*w.deps.Service.RetryPause())
	case state == pontoonpb.LeaseState_LEASE_REVOKING:
		// A transaction may hold the lease's lock in another range, where the revocation waits for it. So no
		// Prepare may wait here.
		w.fail(q, (*Request).IsPrepare, func(p *Request) { w.reject(p, "its lease is being revoked") })
		w.askLater(q, w.deps.Service.RetryPause()/2)
	case state == pontoonpb.LeaseState_LEASE_UNKNOWN:
		waited, late := q.waiting, q.askedAfter
		q.waiting, q.askedAfter = nil, nil
		for _, p := range waited {
			p.absent = append(p.absent, q.id)
			w.release(p)
		}
		if q.waiting = late; len(late) > 0 {
			w.ask(q)
		} else {
			delete(w.asking, q.id)
		}
	case q.void:
		w.ask(q)
	default:
		w.queueAttach(q, incarnation)
	}
	for w.asked < leaseAsksMax && len(w.later) > 0 {
		next := w.later[0]
		w.later = w.later[1:]
		if next.deferred = false; len(next.waiting)+len(next.askedAfter) == 0 {
			delete(w.asking, next.id) // no request waits any more
			continue
		}
		w.ask(next)
	}
}

// queueAttach puts a registration into the queue, and behind it the requests that wait for it.
func (w *Waits) queueAttach(q *registration, incarnation uint64) {
	q.attaching = true
	p := w.deps.Queue.PushInternal(&pontoonpb.AttachRequest{Registration: &pontoonpb.LeaseRegistration{
		Id: q.id, Incarnation: incarnation, Span: wire.SpanToProto(q.span),
	}})
	p.registration = q
	for _, p := range append(q.waiting, q.askedAfter...) {
		w.release(p)
	}
	q.waiting, q.askedAfter = nil, nil
}

// release ends one of the waits of a request. After the last one, the request is queued again.
func (w *Waits) release(p *Request) {
	if p.left--; p.left == 0 && !p.failed {
		w.deps.Queue.Push(p)
	}
}

// askLater repeats a question with exponential backoff, because the record's range may be overloaded.
func (w *Waits) askLater(q *registration, least time.Duration) {
	q.pause = max(least, min(2*q.pause, leaseAskPauseMax))
	q.again = w.deps.Clock.Now().Add(q.pause)
	w.wakeIn(q.pause)
}

// wakeIn makes sure that watch is called when some time has passed.
func (w *Waits) wakeIn(wait time.Duration) {
	now := w.deps.Clock.Now()
	if due := now.Add(wait); w.look.Before(now) || due.Before(w.look) {
		w.look = due
		w.deps.Worker.Turn(wait + time.Microsecond)
	}
}

// Tick asks the questions again that are due, and fails requests that have waited too long.
func (w *Waits) Tick() {
	if w.Quiet() {
		return
	}
	now := w.deps.Clock.Now()
	if w.look.After(now) {
		return
	}
	wait := leaseLookRepeat
	for _, q := range w.asking {
		w.fail(q, func(p *Request) bool { return now.Sub(p.Arrived) > waitMax }, func(p *Request) {
			w.deps.Queue.Finish(p, nil, &ids.NotAppendedError{Range: w.deps.Worker.Descriptor().ID, Reason: "waited too long for its lease"})
		})
		switch {
		case q.underWay || q.attaching || q.deferred:
		case len(q.waiting)+len(q.askedAfter) == 0:
			delete(w.asking, q.id)
		case !q.again.After(now):
			w.ask(q)
		default:
			wait = min(wait, q.again.Sub(now))
		}
	}
	w.wakeIn(wait)
}

func (w *Waits) reject(p *Request, reason string) {
	w.rejected.Inc()
	w.deps.Queue.Finish(p, &pontoonpb.PrepareReply{Refused: true, Reason: reason}, nil)
}

// RejectPrepare refuses an attempt's Prepare that waits for leases.
func (w *Waits) RejectPrepare(a ids.Attempt, reason string) {
	for _, q := range w.asking {
		w.fail(q, func(p *Request) bool {
			op, ok := p.Op.(*pontoonpb.PrepareRequest)
			return ok && wire.AttemptFromProto(op.Attempt) == a
		}, func(p *Request) { w.reject(p, reason) })
	}
}

// fail ends the waits of those requests that wait for a question and that fn picks.
func (w *Waits) fail(q *registration, fn func(*Request) bool, end func(*Request)) {
	fail := func(p *Request) bool {
		if !fn(p) {
			return false
		}
		if !p.failed { // it may wait for several questions
			p.failed = true
			end(p)
		}
		return true
	}
	q.waiting, q.askedAfter = slices.DeleteFunc(q.waiting, fail), slices.DeleteFunc(q.askedAfter, fail)
}

// Abandon fails all requests that wait for leases with why.
func (w *Waits) Abandon(why error) {
	for _, q := range w.asking {
		w.fail(q, func(*Request) bool { return true }, func(p *Request) { w.deps.Queue.Finish(p, nil, why) })
	}
}

// Void voids the in-flight registration of a lease.
func (w *Waits) Void(id int64) {
	if q := w.asking[id]; q != nil {
		q.void = true
	}
}

// Dequeued forgets the registration of an AttachRequest that has left the queue. It ignores other requests.
func (w *Waits) Dequeued(p *Request) {
	if q := p.registration; q != nil && w.asking[q.id] == q {
		delete(w.asking, q.id)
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
