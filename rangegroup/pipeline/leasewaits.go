package pipeline

import (
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
)

// Requests that name a lease without a registration wait outside the pipeline, until it is known whether the
// lease exists.

const (
	// leaseAsksMax limits the in-flight questions of one range. Others wait.
	leaseAsksMax = 1024
	// leaseSpansMax is how many registrations of a lease a range has. After that it makes one for all keys.
	leaseSpansMax    = 8
	leaseLookRepeat  = 250 * time.Millisecond // how often requests that have waited too long are looked for
	leaseAskPauseMax = 100 * time.Millisecond // between two tries of a question
)

// leaseWaits holds those requests, and asks the ranges with the leases' records on their behalf.
type leaseWaits struct {
	pl *Pipeline
	// asking are the questions whose registration is not evaluated yet, one for each lease.
	asking map[int64]*question
	later  []*question // not asked yet, because too many are in flight
	asked  int         // questions in flight
	look   time.Time   // when a timer will ask for a turn, for watch
}

// quiet reports whether no request is waiting.
func (w *leaseWaits) quiet() bool { return len(w.asking) == 0 }

// track makes q the question of its lease. It returns false if the lease already has one.
func (w *leaseWaits) track(q *question) bool {
	if w.asking[q.id] != nil {
		return false
	}
	if w.asking == nil { // most ranges never see a lease
		w.asking = make(map[int64]*question)
	}
	w.asking[q.id] = q
	return true
}

// question asks the range that holds a lease's record for a registration.
type question struct {
	id   int64
	span ids.Span
	// waiting are the requests that came before the question was asked, askedAfter those that came after. The
	// answer that there is no such lease does not count for the latter: the lease may have been granted
	// before they came.
	waiting, askedAfter []*Proposal
	underWay            bool
	deferred            bool          // not asked yet, because too many are in flight
	again               time.Time     // not in flight: when to ask
	pause               time.Duration // the last wait before another try
	attaching           bool          // answered: the registration is in the queue
	void                bool          // a revocation has passed the pipeline since it was asked
}

// leaseWait is what a request has learnt by waiting for leases.
type leaseWait struct {
	left   int     // questions that it waits for
	absent []int64 // leases that do not exist, by an answer to a question asked after it came
	failed bool
}

// absentLeases returns the leases of which the request was told that they do not exist.
func (p *Proposal) absentLeases() []int64 {
	if p.leases == nil {
		return nil
	}
	return p.leases.absent
}

// leaseNames collects the leases that the evaluation of a request relies on. It is used for one request after
// another.
type leaseNames struct {
	pl    *Pipeline
	p     *Proposal
	named []int64
}

// exists is eval.Env.LeaseExists. It returns false if the request was told that the lease does not exist.
// Otherwise the leader has to make sure that there is a registration before the evaluation counts.
func (x *leaseNames) exists(id int64) bool {
	if x.pl.deps.Leases == nil || slices.Contains(x.p.absentLeases(), id) {
		return false
	}
	if !slices.Contains(x.named, id) {
		x.named = append(x.named, id)
	}
	return true
}

// evaluatePlain evaluates a request of one range. It returns false if it has to wait for leases.
func (pl *Pipeline) evaluatePlain(env *eval.Env, names *leaseNames, it *item) (admit bool) {
	names.p, names.named = it.p, names.named[:0]
	it.result, it.err = pl.evaluateOne(env, it.p)
	if len(names.named) == 0 || it.err == eval.ErrUndecided {
		return true
	}
	t := pl.leases
	missing, keys := t.setIncarnations(it.result.Writes, names.named)
	for _, id := range names.named {
		if len(t.of(id)) == 0 && !slices.Contains(missing, id) {
			// The result relies on the lease, too, if a check failed or if nothing is written.
			missing = append(missing, id)
		}
	}
	if len(missing) > 0 {
		pl.parked.add(it.p, missing, keys)
	}
	return len(missing) == 0
}

// add makes a request wait outside the pipeline, until it is known of each missing lease whether it exists.
// keys has all keys that the request attaches to them; it is the zero span if there are none.
func (w *leaseWaits) add(p *Proposal, missing []int64, keys ids.Span) {
	w.pl.deps.Metrics.leaseWaits.Inc()
	if p.waiter != nil && w.pl.txns != nil {
		w.pl.txns.locks.freed = true // younger waiters may have waited for it
	}
	if p.leases == nil {
		p.leases = &leaseWait{}
	}
	for _, id := range missing {
		q := w.asking[id]
		switch {
		case q == nil:
			q = &question{id: id, span: w.toRegister(id, keys), waiting: []*Proposal{p}}
			w.track(q)
			p.leases.left++
			w.ask(q)
		case q.attaching:
			continue // the registration is in the queue
		case q.underWay:
			q.askedAfter = append(q.askedAfter, p)
			p.leases.left++
		default:
			q.waiting = append(q.waiting, p)
			p.leases.left++
		}
	}
	if p.leases.left == 0 {
		w.pl.queue = append(w.pl.queue, p)
	}
}

// toRegister returns the span of a new registration.
func (w *leaseWaits) toRegister(id int64, keys ids.Span) ids.Span {
	all := w.pl.owner.Descriptor().Span
	if keys.Start == nil || len(w.pl.leases.of(id)) >= leaseSpansMax {
		return all
	}
	return w.pl.deps.Leases.Cover(keys).Intersect(all)
}

// ask asks the range that holds the lease's record for a registration.
func (w *leaseWaits) ask(q *question) {
	if w.asked >= leaseAsksMax {
		w.later, q.deferred = append(w.later, q), true
		return
	}
	w.asked++
	q.underWay, q.deferred, q.void = true, false, false
	q.waiting, q.askedAfter = append(q.waiting, q.askedAfter...), nil
	w.pl.deps.Leases.Register(q.id, q.span, func(state pontoonpb.LeaseState, incarnation uint64, err error) {
		w.pl.post(func() { w.answered(q, state, incarnation, err) })
	})
}

// answered handles the answer to a question.
func (w *leaseWaits) answered(q *question, state pontoonpb.LeaseState, incarnation uint64, err error) {
	w.asked--
	q.underWay = false
	switch {
	case err != nil:
		w.askLater(q, 2*w.pl.deps.RetryPause)
	case state == pontoonpb.LeaseState_LEASE_REVOKING:
		// A transaction may hold the lease's lock in another range, where the revocation waits for it. So no
		// Prepare may wait here.
		w.fail(q, (*Proposal).prepares, func(p *Proposal) { w.pl.refusePrepare(p, "its lease is being revoked") })
		w.askLater(q, w.pl.deps.RetryPause/2)
	case state == pontoonpb.LeaseState_LEASE_UNKNOWN:
		waited, late := q.waiting, q.askedAfter
		q.waiting, q.askedAfter = nil, nil
		for _, p := range waited {
			p.leases.absent = append(p.leases.absent, q.id)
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
func (w *leaseWaits) queueAttach(q *question, incarnation uint64) {
	q.attaching = true
	p := w.pl.deps.NewProposal(&pontoonpb.AttachRequest{Registration: &pontoonpb.LeaseRegistration{
		Id: q.id, Incarnation: incarnation, Span: wire.SpanToProto(q.span),
	}}, w.pl.owner.Descriptor().Generation, false, nil)
	p.question, p.internal = q, true
	w.pl.queue = append(w.pl.queue, p)
	for _, p := range append(q.waiting, q.askedAfter...) {
		w.release(p)
	}
	q.waiting, q.askedAfter = nil, nil
}

// release ends one of the waits of a request. After the last one, the request is queued again.
func (w *leaseWaits) release(p *Proposal) {
	if p.leases.left--; p.leases.left == 0 && !p.leases.failed {
		w.pl.queue = append(w.pl.queue, p)
	}
}

// askLater repeats a question with exponential backoff, because the record's range may be overloaded.
func (w *leaseWaits) askLater(q *question, least time.Duration) {
	q.pause = max(least, min(2*q.pause, leaseAskPauseMax))
	q.again = w.pl.deps.Now().Add(q.pause)
	w.wakeIn(q.pause)
}

// wakeIn makes sure that watch is called when some time has passed.
func (w *leaseWaits) wakeIn(wait time.Duration) {
	now := w.pl.deps.Now()
	if due := now.Add(wait); w.look.Before(now) || due.Before(w.look) {
		w.look = due
		w.pl.owner.Turn(wait + time.Microsecond)
	}
}

// watch asks the questions again that are due, and fails requests that have waited too long.
func (w *leaseWaits) watch() {
	if w.quiet() {
		return
	}
	now := w.pl.deps.Now()
	if w.look.After(now) {
		return
	}
	wait := leaseLookRepeat
	for _, q := range w.asking {
		w.fail(q, func(p *Proposal) bool { return now.Sub(p.Arrived) > proposalAgeMax }, func(p *Proposal) {
			w.pl.finish(p, nil, &ids.NotAppendedError{Range: w.pl.id, Reason: "waited too long for its lease"})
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

// prepares reports whether a request is a Prepare.
func (p *Proposal) prepares() bool {
	_, ok := p.Op.(*pontoonpb.PrepareRequest)
	return ok
}

func (pl *Pipeline) refusePrepare(p *Proposal, reason string) {
	pl.deps.Metrics.refused.Inc()
	pl.finish(p, &pontoonpb.PrepareReply{Refused: true, Reason: reason}, nil)
}

// refuse refuses an attempt's Prepare that waits for leases.
func (w *leaseWaits) refuse(a ids.Attempt, reason string) {
	for _, q := range w.asking {
		w.fail(q, func(p *Proposal) bool {
			op, ok := p.Op.(*pontoonpb.PrepareRequest)
			return ok && wire.AttemptFromProto(op.Attempt) == a
		}, func(p *Proposal) { w.pl.refusePrepare(p, reason) })
	}
}

// fail ends the waits of those requests that wait for a question and that fn picks.
func (w *leaseWaits) fail(q *question, fn func(*Proposal) bool, end func(*Proposal)) {
	fail := func(p *Proposal) bool {
		if !fn(p) {
			return false
		}
		if !p.leases.failed { // it may wait for several questions
			p.leases.failed = true
			end(p)
		}
		return true
	}
	q.waiting, q.askedAfter = slices.DeleteFunc(q.waiting, fail), slices.DeleteFunc(q.askedAfter, fail)
}

// abandon fails all requests that wait for leases with why.
func (w *leaseWaits) abandon(why error) {
	for _, q := range w.asking {
		w.fail(q, func(*Proposal) bool { return true }, func(p *Proposal) { w.pl.finish(p, nil, why) })
	}
}

// revokePasses voids the in-flight registration of a lease.
func (w *leaseWaits) revokePasses(id int64) {
	if q := w.asking[id]; q != nil {
		q.void = true
	}
}

// attachGone forgets a question whose registration has left the queue.
func (w *leaseWaits) attachGone(q *question) {
	if q != nil && w.asking[q.id] == q {
		delete(w.asking, q.id)
	}
}

// evaluateAttach evaluates a registration that the record's range has confirmed. It returns false if the
// registration is void. The requests that wait for it are behind it in the queue, and ask again.
func (pl *Pipeline) evaluateAttach(it *item, op *pontoonpb.AttachRequest) (admit bool) {
	q := it.p.question
	g := &registration{id: op.Registration.Id, incarnation: op.Registration.Incarnation}
	g.span = wire.SpanFromProto(op.Registration.Span).Intersect(pl.owner.Descriptor().Span)
	pl.parked.attachGone(q)
	if q.void || g.span.Empty() {
		pl.finish(it.p, nil, nil)
		return false
	}
	g.at = g.span.Start
	it.step = &step{entry: true, attaches: g, question: q}
	return true
}
