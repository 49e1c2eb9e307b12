package pipeline

import (
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// A new leader restarts every TTL, because it cannot know what its predecessor promised. If splits, merges and
// leader transfers did the same, rebalancing could keep a lease with a long TTL alive forever. So the outgoing
// leader hands over the remaining TTLs after it has stopped serving:
//
//   - It names the one leader that serves the leases next. If another leader came in between, that one may have
//     renewed them, so the timers are ignored.
//   - The successor ignores the timers of leases that it has already granted, renewed or reported on. So it
//     reports no remaining TTL while it expects the timers, and briefly delays its own transfer, split or merge.
//
// If the handover is lost, the leases restart from their checkpoint or with their full TTL.

const (
	// timersPerRequest limits the size of one handover request.
	timersPerRequest = 16384
	// timersWait is how long a new leader expects the next request. It cannot tell whether its predecessor has failed.
	timersWait = time.Second
)

// handover is a new leader's wait for the timers of its predecessor.
type handover struct {
	missing int           // timers
	until   time.Duration // on Deps.Clock
}

// expectTimers starts the wait, after the records are loaded.
func (t *recordTable) expectTimers() {
	if _, ok := t.pl.deps.Leases.(timerSender); ok {
		t.handover = handover{missing: t.records.Len(), until: t.pl.deps.Clock.Now() + timersWait}
	}
}

func (t *recordTable) awaitsTimers() bool {
	return t != nil && t.handover.missing > 0 && t.pl.deps.Clock.Now() < t.handover.until
}

// AwaitsTimers reports whether the previous leader may still hand over timers, which the next leader would lack.
func (r LeaseRecords) AwaitsTimers() bool { return r.pl.records.awaitsTimers() }

// receiveTimers takes the handover requests out of the queue, which stands still during a transfer or a range change.
func (t *recordTable) receiveTimers() {
	if !t.awaitsTimers() {
		return
	}
	t.pl.queue = slices.DeleteFunc(t.pl.queue, func(p *Proposal) bool {
		op, ok := p.Op.(*pontoonpb.LeaseTimersRequest)
		if ok {
			t.takeOver(op, t.now())
			t.pl.finish(p, &pontoonpb.LeaseTimersReply{}, nil)
		}
		return ok
	})
}

// Successor identifies a leader by its range, the generation in which it loads the lease records, and a term.
type Successor struct {
	Range      ids.RangeID
	Generation ids.Generation
	// Term names a leader that is in office. AfterTerm instead names one that is yet to be elected, which can take
	// several terms: the one whose first log entry follows an entry of that term. No other leader has served in
	// between, because a leader commits an entry first.
	Term, AfterTerm uint64
}

// timerSender is an optional part of Leases.
type timerSender interface {
	// HandOver sends each request to the range of its first lease. It does not block.
	HandOver(requests []*pontoonpb.LeaseTimersRequest)
}

// LeaseRecords is the replica's access to the lease records of a leader.
type LeaseRecords struct{ pl *Pipeline }

// LeaseRecords returns a value that only the replica's worker may use.
func (pl *Pipeline) LeaseRecords() LeaseRecords { return LeaseRecords{pl} }

// Len returns the number of leases.
func (r LeaseRecords) Len() int {
	if r.pl.records == nil {
		return 0
	}
	return r.pl.records.records.Len()
}

// SetAfterTerm records the term of the last log entry of earlier leaders. It must be final by Load.
func (r LeaseRecords) SetAfterTerm(term uint64) { r.pl.afterTerm = term }

// LeaseTimers are the remaining TTLs of a stopped leader's leases. A nil value is empty.
type LeaseTimers struct {
	leases Leases
	timers []leaseTimer // in ID order
}

type leaseTimer struct {
	id          int64
	incarnation uint64
	remaining   time.Duration
}

// Timers returns the remaining TTLs. It returns nil until the pipeline has stopped, because they can grow until then.
func (r LeaseRecords) Timers() *LeaseTimers {
	t := r.pl.records
	if t.empty() || !t.pl.stopped {
		return nil
	}
	out := &LeaseTimers{leases: t.pl.deps.Leases, timers: make([]leaseTimer, 0, t.records.Len())}
	t.records.Scan(func(id int64, rec *leaseRecord) bool {
		out.timers = append(out.timers, leaseTimer{id, rec.incarnation, t.remaining(rec, t.elapsed)})
		return true
	})
	return out
}

// HandOver sends the timers of the leases in a span to the leader that serves them next.
func (l *LeaseTimers) HandOver(span ids.Span, to Successor) {
	if l == nil {
		return
	}
	var requests []*pontoonpb.LeaseTimersRequest
	var req *pontoonpb.LeaseTimersRequest
	for _, timer := range l.timers {
		if !span.Contains(ids.LeaseKey(timer.id)) {
			continue
		}
		if req == nil || len(req.Ids) == timersPerRequest {
			req = &pontoonpb.LeaseTimersRequest{
				RangeId: uint64(to.Range), Generation: uint64(to.Generation), Term: to.Term, AfterTerm: to.AfterTerm,
			}
			requests = append(requests, req)
		}
		req.Ids, req.Incarnations = append(req.Ids, timer.id), append(req.Incarnations, timer.incarnation)
		req.RemainingNs = append(req.RemainingNs, int64(timer.remaining))
	}
	if sender, ok := l.leases.(timerSender); ok && len(requests) > 0 {
		sender.HandOver(requests)
	}
}

// keep continues the timers of the same leader's previous pipeline.
func (t *recordTable) keep(l *LeaseTimers) {
	if t == nil || l == nil {
		return
	}
	now := t.now()
	for _, timer := range l.timers {
		t.resume(timer, now)
	}
}

// takeOver continues the timers of another leader, if they are meant for this one.
func (t *recordTable) takeOver(op *pontoonpb.LeaseTimersRequest, now time.Duration) {
	named := op.Term == t.pl.term || op.AfterTerm != 0 && op.AfterTerm == t.pl.afterTerm
	if !named || ids.RangeID(op.RangeId) != t.pl.id || ids.Generation(op.Generation) != t.loadedIn {
		return
	}
	t.handover.until = t.pl.deps.Clock.Now() + timersWait
	for i := range min(len(op.Ids), len(op.Incarnations), len(op.RemainingNs)) {
		t.resume(leaseTimer{op.Ids[i], op.Incarnations[i], time.Duration(op.RemainingNs[i])}, now)
	}
}

// resume shortens a restarted timer to what was left of it.
func (t *recordTable) resume(timer leaseTimer, now time.Duration) {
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
		t.lookAt(rec, t.nextLook(rec))
	}
}
