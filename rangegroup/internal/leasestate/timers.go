package leasestate

import (
	"time"

	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// A new leader restarts every TTL, because it cannot know which renewals its predecessor acknowledged. If splits,
// merges and leader transfers did the same, rebalancing could keep a lease with a long TTL alive forever. So the
// outgoing leader hands over the remaining TTLs after it has stopped serving:
//
//   - It names the one leader that serves the leases next. If another leader came in between, that one may have
//     renewed them, so the timers are ignored.
//   - The successor ignores the timers of leases that it has already granted, renewed or reported on. So it
//     reports no remaining TTL while it expects the timers, and briefly delays its own transfer, split or merge.
//
// If the handover is lost, the leases restart from their checkpoint or with their full TTL.

const (
	// timersWait is how long a new leader expects the next request. It cannot tell whether its predecessor has failed.
	timersWait = time.Second
)

// timersPerRequest limits the size of one handover request.
var timersPerRequest = threshold.New("leasestate.timersPerRequest", 16384, 2)

// handover is a new leader's wait for the timers of its predecessor.
type handover struct {
	missing int           // the number of timers that have not arrived
	until   time.Duration // on Clock.Monotonic
}

// expectTimers starts the wait, after the records are loaded.
func (t *Records) expectTimers() {
	t.handover = handover{missing: t.records.Len(), until: t.deps.Clock.Monotonic() + timersWait}
}

// AwaitsTimers reports whether the previous leader may still hand over timers, which the next leader would lack.
func (t *Records) AwaitsTimers() bool {
	return t.handover.missing > 0 && t.deps.Clock.Monotonic() < t.handover.until
}

// ReceiveTimers handles a handover request outside of a batch.
func (t *Records) ReceiveTimers(op *pontoonpb.LeaseTimersRequest) { t.takeOver(op, t.now()) }

// Stop records that the leader has stopped serving, so that Timers is final.
func (t *Records) Stop() {
	t.grantGrace() // the successor does not know of the outage
	t.stopped = true
}

// Successor identifies a leader by its range, the generation in which it loads the lease records, and a term.
type Successor struct {
	Range      ids.RangeID
	Generation ids.Generation
	// Term identifies a leader that is already elected. AfterTerm instead identifies one that is yet to be elected,
	// which can take several terms: the one whose first log entry follows an entry of that term. No other leader has
	// served in between, because a leader commits an entry before it serves.
	Term, AfterTerm uint64
}

// SetAfterTerm records the term of the last log entry of earlier leaders. It must be final by Load.
func (t *Records) SetAfterTerm(term uint64) { t.afterTerm = term }

// Timers are the remaining TTLs of a stopped leader's leases. A nil value is empty.
type Timers struct {
	service Service
	timers  []leaseTimer // in ID order
}

type leaseTimer struct {
	id          int64
	incarnation uint64
	remaining   time.Duration
}

// Timers returns the remaining TTLs. It returns nil before Stop, because they can grow until then.
func (t *Records) Timers() *Timers {
	if t.Len() == 0 || !t.stopped {
		return nil
	}
	out := &Timers{service: t.deps.Service, timers: make([]leaseTimer, 0, t.records.Len())}
	t.records.Scan(func(id int64, rec *leaseRecord) bool {
		out.timers = append(out.timers, leaseTimer{id, rec.incarnation, t.remaining(rec, t.clock.value())})
		return true
	})
	return out
}

// HandOver sends the timers of the leases in a span to the leader that serves them next.
func (l *Timers) HandOver(span ids.Span, to Successor) {
	if l == nil {
		return
	}
	var requests []*pontoonpb.LeaseTimersRequest
	var req *pontoonpb.LeaseTimersRequest
	for _, timer := range l.timers {
		if !span.Contains(ids.LeaseKey(timer.id)) {
			continue
		}
		if req == nil || len(req.Ids) == timersPerRequest.Get() {
			req = &pontoonpb.LeaseTimersRequest{
				RangeId: uint64(to.Range), Generation: uint64(to.Generation), Term: to.Term, AfterTerm: to.AfterTerm,
			}
			requests = append(requests, req)
		}
		req.Ids, req.Incarnations = append(req.Ids, timer.id), append(req.Incarnations, timer.incarnation)
		req.RemainingNs = append(req.RemainingNs, int64(timer.remaining))
	}
	if len(requests) > 0 {
		l.service.HandOver(requests)
	}
}

// Keep continues the timers of the same leader's previous pipeline.
func (t *Records) Keep(l *Timers) {
	if t.Len() == 0 || l == nil {
		return
	}
	now := t.now()
	for _, timer := range l.timers {
		t.resume(timer, now)
	}
}

// takeOver continues the timers of another leader, if they are meant for this one.
func (t *Records) takeOver(op *pontoonpb.LeaseTimersRequest, now time.Duration) {
	named := op.Term == t.term || op.AfterTerm != 0 && op.AfterTerm == t.afterTerm
	if !named || ids.RangeID(op.RangeId) != t.id || ids.Generation(op.Generation) != t.loadedIn {
		return
	}
	t.handover.until = t.deps.Clock.Monotonic() + timersWait
	for i := range min(len(op.Ids), len(op.Incarnations), len(op.RemainingNs)) {
		t.resume(leaseTimer{op.Ids[i], op.Incarnations[i], time.Duration(op.RemainingNs[i])}, now)
	}
}

// resume shortens a restarted timer to what was left of it.
func (t *Records) resume(timer leaseTimer, now time.Duration) {
	rec := t.find(timer.id, timer.incarnation)
	if rec != nil && rec.awaited {
		rec.awaited = false
		t.handover.missing--
	}
	if rec == nil || rec.promised || rec.revoking {
		return
	}
	rec.spent = max(0, rec.duration()-timer.remaining)
	if t.running {
		rec.deadline = min(rec.deadline, now+timer.remaining)
		t.checkAt(rec, t.nextCheck(rec))
	}
}
