package participant

import (
	"cmp"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
)

// Timeouts of requests that wait for transactions, and intervals of the notices to the transaction service.
const (
	settleDelay     = 3 * time.Millisecond  // until the transactions that block a reader are reported
	settleRepeat    = 50 * time.Millisecond // until they are reported again
	woundRepeat     = 50 * time.Millisecond
	lockWaitMax     = 5 * time.Second
	lockDeadline    = 2 * time.Second        // the age at which a lock is reported as expired
	lockSuspect     = 200 * time.Millisecond // the age at which it is reported if requests are waiting
	expiredRepeat   = 500 * time.Millisecond
	unforgottenWait = 2 * time.Second
	dormantAge      = time.Minute // an older outcome does not keep its range awake
)

// checkBy makes Tick run its checks no later than at.
func (p *Participant) checkBy(at time.Time) {
	if p.checkAt.IsZero() || at.Before(p.checkAt) {
		p.checkAt = at
	}
}

// Tick reports locks and outcomes that have stayed for too long, times out waiters, and schedules the worker for the
// next checks.
func (p *Participant) Tick() {
	if p.Quiet() {
		return
	}
	if p.checkAt.IsZero() {
		p.checkAt = p.Clock.Now().Add(expiredRepeat)
	}
	now := p.Clock.Now()
	if soon := now.Add(expiredRepeat); p.checkAt.After(soon) && !p.Dormant(now) {
		p.checkAt = soon
	}
	if !now.Before(p.checkAt) {
		p.checkAt = now.Add(expiredRepeat)
		p.checkWaiters(now)
		p.checkSettlers(now)
		p.checkRecords(now)
		if p.Dormant(now) {
			p.checkAt = time.Time{}
			for _, o := range p.outcomes {
				p.checkBy(o.due())
			}
		}
	}
	if p.timerAt.Before(now) || p.checkAt.Before(p.timerAt) {
		p.timerAt = p.checkAt
		p.Worker.Turn(p.checkAt.Sub(now) + time.Microsecond)
	}
}

func (p *Participant) checkWaiters(now time.Time) {
	for _, w := range p.locks.Leave(func(w *waiter) bool { return now.Sub(w.Request.Arrived) >= lockWaitMax }) {
		p.rejectWaiter(w, "waited too long for other transactions")
	}
	for _, w := range p.locks.Leave(func(w *waiter) bool { return w.Request.waitExpired(now) }) {
		p.Metrics.Rejected.Inc()
		p.finish(w.Request, &pontoonpb.PrepareReply{Refused: true, Reason: "a lock is stuck", Waited: true, Stuck: true}, nil)
	}
	for _, w := range p.locks.Waiters() {
		// A wound is resent only in case the last one was lost, so the interval between them doubles.
		if r := w.Request; now.Sub(r.woundedAt) >= max(woundRepeat, r.woundedAt.Sub(r.since)) {
			p.wound(r, now)
		}
		p.checkBy(now.Add(woundRepeat))
	}
}

// waitExpired reports whether a Prepare has waited for locks as long as its coordinator allows.
func (r *Request) waitExpired(now time.Time) bool {
	op, _ := r.Op.(*pontoonpb.PrepareRequest)
	return op.GetLockWaitMs() > 0 && now.Sub(r.since) >= time.Duration(op.LockWaitMs)*time.Millisecond
}

func (p *Participant) checkSettlers(now time.Time) {
	// Readers retry with a new Settle. Behind a stuck lock, the old ones would fill the range's inbox.
	p.settlers = slices.DeleteFunc(p.settlers, func(s *Settler) bool {
		if s.done = now.Sub(s.request.Arrived) >= lockWaitMax; s.done {
			p.finish(s.request, nil, &ids.NotAppendedError{Range: p.id, Reason: "waited too long for a transaction's locks"})
		}
		return s.done
	})
	var blockers []*preparedTxn
	var ats []ids.Revision // for each of blockers, the greatest revision that a reader waits for
	for _, s := range p.settlers {
		if wait := s.notified.Add(settleRepeat).Sub(now); wait > 0 {
			p.checkBy(now.Add(wait))
			continue
		}
		s.notified = now
		p.checkBy(now.Add(settleRepeat))
		p.unsettledBelow(s, func(h *preparedTxn) bool {
			if p.prepared[h.Attempt] != h || h.spanDeletion.running() {
				return true // its Resolve is in the pipeline, so the anchor has nothing to add
			}
			if i := slices.Index(blockers, h); i >= 0 {
				ats[i] = max(ats[i], s.at)
			} else {
				blockers, ats = append(blockers, h), append(ats, s.at)
			}
			return true
		})
	}
	for i, h := range blockers {
		if p.Node.Transactions() != nil {
			p.Node.Transactions().Blocked(p.blockedBy(h, ats[i], now))
		}
	}
}

func (p *Participant) blockedBy(h *preparedTxn, at ids.Revision, now time.Time) Blocked {
	age := now.Sub(h.since)
	return Blocked{
		Range: p.id, Attempt: h.Attempt, Anchor: h.record.Anchor,
		Participants: wire.SpansFromProto(h.record.Participants), Spans: h.lockedSpans(),
		At: at, Expired: age >= lockDeadline, Age: age,
	}
}

// lockedSpans returns the spans of the attempt's locks on keys.
func (h *preparedTxn) lockedSpans() []ids.Span {
	if h.record.Revoke != nil {
		return []ids.Span{wire.SpanFromProto(h.record.RevokeSpan)}
	}
	out := make([]ids.Span, 0, len(h.Locks))
	for i := range h.Locks {
		if l := h.Locks[i]; !isLeaseLock(l) {
			out = append(out, l.Span)
		}
	}
	return out
}

func (p *Participant) checkRecords(now time.Time) {
	for _, h := range p.prepared {
		if age := now.Sub(h.since); age >= lockDeadline && !h.cleanup && h.spanDeletion == nil {
			p.Metrics.LockAges.report(now, age)
		}
	}
	if p.Node.Transactions() == nil {
		return
	}
	reportAge := lockDeadline
	if len(p.locks.Waiters()) > 0 {
		reportAge = lockSuspect
	}
	for _, h := range p.prepared {
		if now.Sub(h.since) >= reportAge && now.Sub(h.reportedAt) >= expiredRepeat && !h.cleanup && h.spanDeletion == nil {
			h.reportedAt = now
			p.Node.Transactions().Blocked(p.blockedBy(h, 0, now))
		}
	}
	for _, o := range p.outcomes {
		if o.committed && now.Sub(o.since) >= unforgottenWait && (o.reportedAt.IsZero() || !now.Before(o.due())) {
			o.reportedAt = now
			p.Node.Transactions().Unforgotten(p.unforgotten(o, now))
		}
	}
}

func (p *Participant) unforgotten(o *outcome, now time.Time) Unforgotten {
	return Unforgotten{
		Range: p.id, Attempt: o.attempt, Anchor: o.record.Anchor, Committed: o.record.Committed,
		Revision: ids.Revision(o.record.Revision), Participants: wire.SpansFromProto(o.record.Participants),
		Age: now.Sub(o.since),
	}
}

// Held describes the locks of a transaction. See pipeline.Held.
type Held struct {
	Blocked
	Waiting int
	Ending  bool
}

// heldMax bounds the transactions that Held returns.
const heldMax = 1000

// Held returns the transactions that hold locks for at least some time, the oldest first.
func (p *Participant) Held(least time.Duration) (out []Held) {
	now := p.Clock.Now()
	var old []*preparedTxn
	for _, h := range p.prepared {
		if now.Sub(h.since) >= least {
			old = append(old, h)
		}
	}
	slices.SortFunc(old,
		func(a, b *preparedTxn) int { return cmp.Or(a.since.Compare(b.since), a.Age.Compare(b.Age)) })
	for _, h := range old[:min(len(old), heldMax)] {
		out = append(out, Held{
			Blocked: p.blockedBy(h, 0, now), Waiting: p.waitingFor(h),
			Ending: h.cleanup || h.spanDeletion != nil,
		})
	}
	return out
}

// waitingFor counts the requests that a transaction blocks: writes, and reads of what it may write.
func (p *Participant) waitingFor(h *preparedTxn) int {
	n := p.locks.BlockedBy(&h.Party)
	for _, s := range p.settlers {
		if h.commitAfter < s.at && h.writes(s.spans) {
			n++
		}
	}
	return n
}
