package pipeline

import (
	"bytes"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// Times for requests that wait for undecided transactions, and for the notices about these.
const (
	settlePatience  = 3 * time.Millisecond  // before a leader asks about the transactions in a reader's way
	settleRepeat    = 50 * time.Millisecond // before it asks again
	woundRepeat     = 50 * time.Millisecond
	lockWaitMax     = 5 * time.Second
	lockDeadline    = 2 * time.Second        // since this leader saw the lock
	lockSuspect     = 200 * time.Millisecond // if a request waits for the lock: its coordinator may be gone
	expiredRepeat   = 500 * time.Millisecond
	unforgottenWait = 2 * time.Second
	dormantAge      = time.Minute // an older outcome does not keep its range awake
	// lockedSpansMax bounds the spans that a claim lists, and lockedBytesMax the bytes of their keys. A
	// single span is always listed. The claims of many ranges go to another node in one message.
	lockedSpansMax = 256
	lockedBytesMax = 64 << 10
)

// settler is a Settle that waits. Its reader wants to read spans at revision at. It waits until every
// transaction that may write there has ended, or will get a greater revision.
type settler struct {
	p      *Proposal
	spans  []ids.Span
	at     ids.Revision
	proven bool      // an exchange that began after its arrival has proven the leadership
	told   time.Time // when the leader last asked about the transactions in its way
	gone   bool      // it is answered
}

// acceptSettle takes a Settle. It needs no place in the pipeline, but the proof of an exchange. A leader that
// was superseded without knowing it does not know either what its successor has prepared.
func (pl *Pipeline) acceptSettle(p *Proposal, op *pontoonpb.SettleRequest) {
	s := &settler{
		p: p, spans: wire.SpansFromProto(op.Spans), at: ids.Revision(op.At), told: p.Arrived.Add(settlePatience - settleRepeat),
	}
	pl.settlers = append(pl.settlers, s)
	pl.confirms = append(pl.confirms, &Confirmation{Generation: pl.owner.Descriptor().Generation, Done: func(_ Claim, err error) {
		switch {
		case s.gone:
		case err != nil:
			s.gone = true
			pl.settlers = slices.DeleteFunc(pl.settlers, func(o *settler) bool { return o == s })
			pl.finish(p, nil, err)
		default:
			s.proven = true
			pl.settle()
		}
	}})
	if t := pl.txns; t != nil {
		t.lookAt(p.Arrived.Add(settlePatience))
	}
}

// settle answers the Settles that no undecided transaction is in the way of.
func (pl *Pipeline) settle() {
	if len(pl.settlers) == 0 || !pl.ready {
		return
	}
	t := pl.txns
	done := false
	pl.settlers = slices.DeleteFunc(pl.settlers, func(s *settler) bool {
		if !s.proven || t.unsettledBelow(s, func(*preparedTxn) bool { return false }) {
			return false
		}
		s.gone, done = true, true
		pl.finish(s.p, &pontoonpb.SettleReply{Index: pl.last}, nil)
		return true
	})
	if done {
		pl.owner.TellCommit(pl.last)
	}
}

// unsettledBelow reports whether undecided transactions are in the way of a Settle. It calls fn for each
// until fn returns false.
func (t *txnTable) unsettledBelow(s *settler, fn func(*preparedTxn) bool) (any bool) {
	if t == nil {
		return false
	}
	for _, h := range t.unsettled {
		if h.commitAfter < s.at && h.writes(s.spans) {
			any = true
			if !fn(h) {
				break
			}
		}
	}
	return any
}

// askUndecided answers a Query that may not abort, about an attempt without an outcome. The answer is a
// revision that the attempt's own will be greater than. If the attempt is still undecided after an exchange,
// that is the exchange's current revision.
func (pl *Pipeline) askUndecided(p *Proposal, op *pontoonpb.QueryRequest) {
	a := wire.AttemptFromProto(op.Attempt)
	pl.confirms = append(pl.confirms, &Confirmation{Generation: pl.owner.Descriptor().Generation, Done: func(c Claim, err error) {
		t := pl.txns
		switch {
		case err != nil:
			pl.finish(p, nil, err)
		case t != nil && t.outcomes[a] != nil:
			pl.queue = append(pl.queue, p)
			pl.owner.Turn(0)
		// An attempt that is not prepared here yet gets its revision even later.
		case t != nil && (t.prepared[a] != nil || t.locks.waits(a)):
			pl.finish(p, &pontoonpb.QueryReply{
				Outcome: pontoonpb.Outcome_OUTCOME_UNDECIDED, Revision: int64(c.Revision),
			}, nil)
		default:
			// It may have been committed and forgotten, so nothing can be said about its revision.
			pl.finish(p, &pontoonpb.QueryReply{}, nil)
		}
	}})
}

// acceptQuery takes a Query. It enters the pipeline only if it may abort, or if there is an outcome.
func (pl *Pipeline) acceptQuery(p *Proposal, op *pontoonpb.QueryRequest) {
	if t := pl.txns; op.Abort || t != nil && t.outcomes[wire.AttemptFromProto(op.Attempt)] != nil {
		pl.queue = append(pl.queue, p)
		return
	}
	pl.askUndecided(p, op)
}

const reasonYielded = "an older transaction waits for it"

// yield refuses a Prepare that waits here, because an older transaction waits for locks that the attempt
// holds elsewhere. A Prepare that is still queued is refused if it has to wait later, so that a slow range
// needs no second Yield.
func (pl *Pipeline) yield(p *Proposal, op *pontoonpb.YieldRequest) {
	a := wire.AttemptFromProto(op.Attempt)
	pl.refuseWaiting(a, reasonYielded)
	for _, queued := range pl.queue {
		if prepare, ok := queued.Op.(*pontoonpb.PrepareRequest); ok && wire.AttemptFromProto(prepare.Attempt) == a {
			queued.yields = true
		}
	}
	pl.finish(p, &pontoonpb.YieldReply{}, nil)
}

// plainWaits reports whether a request of one range has to wait for locks. If so, it is among the waiters
// from now on.
func (pl *Pipeline) plainWaits(t *txnTable, p *Proposal) bool {
	w := p.waiter
	if w == nil {
		w = &waiter{p: p, party: party{locks: plainLocks(p.Op)}}
		w.locks = appendLeaseLocks(w.locks, p.Op)
		t.serial++
		// At equal revisions, transactions count as older: no request elsewhere waits for a request of one
		// range.
		w.age = ids.Age{Revision: pl.deps.Sequencer.Current(), Node: ^ids.NodeID(0), Seq: t.serial}
	}
	if !t.locks.blocked(&w.party) {
		return false
	}
	pl.wait(t, w)
	return true
}

// plainLocks returns the locks that a request of one range would take, if it had to. It waits for conflicting
// ones.
func plainLocks(op proto.Message) (ls []lock) {
	switch op := op.(type) {
	case *pb.PutRequest:
		return []lock{{span: eval.PutSpan(op), exclusive: true}}
	case *pb.DeleteRangeRequest:
		return []lock{{span: eval.DeleteSpan(op), exclusive: true}}
	case *pb.TxnRequest:
		spans := eval.TxnSpans(op)
		for _, s := range spans.Reads {
			ls = append(ls, lock{span: s})
		}
		for _, s := range spans.Writes {
			ls = append(ls, lock{span: s, exclusive: true})
		}
	}
	return ls
}

// appendLeaseLocks appends the locks of the leases that a request names.
func appendLeaseLocks(ls []lock, op proto.Message) []lock {
	for _, a := range eval.Attachments(op) {
		ls = append(ls, leaseLock(a.Lease, false))
	}
	return ls
}

// wait makes a request wait for locks, outside the pipeline.
func (pl *Pipeline) wait(t *txnTable, w *waiter) {
	now := pl.deps.Now()
	if w.p.waiter == nil {
		w.p.waiter, w.since = w, now
		pl.deps.Metrics.lockWaits.Inc()
	}
	t.locks.wait(w)
	pl.wound(t, w, now)
	t.lookAt(now.Add(woundRepeat))
}

// wound notifies the younger holders that a waiter waits for.
func (pl *Pipeline) wound(t *txnTable, w *waiter, now time.Time) {
	w.told = now
	if pl.deps.Transactions == nil {
		return
	}
	t.locks.wounded(&w.party, func(a ids.Attempt) {
		pl.deps.Metrics.wounds.Inc()
		pl.deps.Transactions.Wound(a)
	})
}

// refuseWaiting refuses an attempt's Prepare if it waits for locks or for leases.
func (pl *Pipeline) refuseWaiting(a ids.Attempt, reason string) {
	if t := pl.txns; t != nil {
		for _, w := range t.locks.leave(func(w *waiter) bool { return w.attempt == a }) {
			pl.refuseWaiter(w, reason)
		}
	}
	pl.parked.refuse(a, reason)
}

// refuseWaiter refuses a request that has waited in vain.
func (pl *Pipeline) refuseWaiter(w *waiter, reason string) {
	if w.plain() {
		pl.finish(w.p, nil, &ids.NotAppendedError{Range: pl.id, Reason: "waited too long for a transaction's locks"})
		return
	}
	pl.deps.Metrics.refused.Inc()
	pl.finish(w.p, &pontoonpb.PrepareReply{Refused: true, Reason: reason, Waited: true}, nil)
}

// RaiseCommitAfter raises an attempt's commit-after bound to what its anchor said.
func (pl *Pipeline) RaiseCommitAfter(a ids.Attempt, floor ids.Revision) {
	if pl.txns == nil {
		return
	}
	for _, h := range []*preparedTxn{pl.txns.prepared[a], pl.txns.unsettled[a]} {
		if h != nil {
			h.commitAfter = max(h.commitAfter, floor)
		}
	}
	pl.settle()
}

// locked returns the locks that a claim of revision at does not cover.
func (t *txnTable) locked(at ids.Revision) (out []LockedSpan) {
	if t == nil || len(t.unsettled) == 0 {
		return nil
	}
	size := 0
	for _, h := range t.unsettled {
		if h.commitAfter < at {
			for _, s := range h.spans {
				out = append(out, LockedSpan{Span: s, CommitAfter: h.commitAfter})
				size += len(s.Start) + len(s.End)
			}
		}
	}
	slices.SortFunc(out, func(a, b LockedSpan) int { return bytes.Compare(a.Span.Start, b.Span.Start) })
	most := lockedSpansMax
	if size > lockedBytesMax {
		most = max(1, min(most, len(out)*lockedBytesMax/size))
	}
	if len(out) <= most {
		return out
	}
	// There are too many: neighbouring spans are listed as one.
	merged, k := out[:0], (len(out)+most-1)/most
	for part := range slices.Chunk(out, k) {
		m := part[0]
		for _, o := range part[1:] {
			m.CommitAfter = min(m.CommitAfter, o.CommitAfter)
			if bytes.Compare(o.Span.End, m.Span.End) > 0 {
				m.Span.End = o.Span.End
			}
		}
		merged = append(merged, m)
	}
	return merged
}

// cappedAfter returns what a replica may claim for the whole range once it has applied the entry of batch s.
// That is at most the commit-after bound of each transaction that is prepared by then and has not ended. The
// batch is about to be appended.
func (t *txnTable) cappedAfter(pl *Pipeline, s *batch, at ids.Revision) ids.Revision {
	if t == nil || len(t.unsettled) == 0 && !s.steps {
		return at
	}
	var ended map[*preparedTxn]bool
	open := make([]*preparedTxn, 0, len(t.unsettled))
	for _, h := range t.unsettled {
		open = append(open, h)
	}
	for _, o := range pl.batches {
		for i := 0; o.steps && i < len(o.items); i++ {
			st := o.items[i].step
			switch {
			case st == nil:
				continue
			case st.prepares != nil && o == s:
				open = append(open, st.prepares)
			case st.ends != nil:
				if ended == nil {
					ended = make(map[*preparedTxn]bool)
				}
				ended[st.ends] = true
			}
		}
		if o == s {
			break // the batches behind it come later
		}
	}
	for _, h := range open {
		if len(h.spans) > 0 && !ended[h] {
			at = min(at, h.commitAfter)
		}
	}
	return at
}

// lookAt makes watch look at the table at a time, or earlier.
func (t *txnTable) lookAt(at time.Time) {
	if t.look.IsZero() || at.Before(t.look) {
		t.look = at
	}
}

// watch does what is due: it reports locks and outcomes that have stayed for long, and ends waits that take
// too long.
func (pl *Pipeline) watch() {
	t := pl.txns
	if t.quiet() {
		return
	}
	if t.look.IsZero() {
		t.look = pl.deps.Now().Add(expiredRepeat)
	}
	now := pl.deps.Now()
	if soon := now.Add(expiredRepeat); t.look.After(soon) && !t.dormant(now) {
		t.look = soon
	}
	if !now.Before(t.look) {
		t.look = now.Add(expiredRepeat)
		pl.watchWaiters(t, now)
		pl.watchSettlers(t, now)
		pl.watchRecords(t, now)
		if t.dormant(now) {
			t.look = time.Time{}
			for _, o := range t.outcomes {
				t.lookAt(o.due())
			}
		}
	}
	if pl.watchAt.Before(now) || t.look.Before(pl.watchAt) {
		pl.watchAt = t.look
		pl.owner.Turn(t.look.Sub(now) + time.Microsecond)
	}
}

func (pl *Pipeline) watchWaiters(t *txnTable, now time.Time) {
	for _, w := range t.locks.leave(func(w *waiter) bool { return now.Sub(w.p.Arrived) >= lockWaitMax }) {
		pl.refuseWaiter(w, "waited too long for other transactions")
	}
	for _, w := range t.locks.leave(func(w *waiter) bool { return w.impatient(now) }) {
		pl.deps.Metrics.refused.Inc()
		pl.finish(w.p, &pontoonpb.PrepareReply{Refused: true, Reason: "a lock is stuck", Waited: true, Stuck: true}, nil)
	}
	for _, w := range t.locks.waiters {
		// A repetition only makes up for a lost wound, so the interval doubles.
		if now.Sub(w.told) >= max(woundRepeat, w.told.Sub(w.since)) {
			pl.wound(t, w, now)
		}
		t.lookAt(now.Add(woundRepeat))
	}
}

// impatient reports whether a Prepare has waited for locks as long as its coordinator allows.
func (w *waiter) impatient(now time.Time) bool {
	op, _ := w.p.Op.(*pontoonpb.PrepareRequest)
	return op.GetLockWaitMs() > 0 && now.Sub(w.since) >= time.Duration(op.LockWaitMs)*time.Millisecond
}

func (pl *Pipeline) watchSettlers(t *txnTable, now time.Time) {
	var told []*preparedTxn
	var ats []ids.Revision // for each of told, the greatest revision that a reader waits for
	for _, s := range pl.settlers {
		if wait := s.told.Add(settleRepeat).Sub(now); wait > 0 {
			t.lookAt(now.Add(wait))
			continue
		}
		s.told = now
		t.lookAt(now.Add(settleRepeat))
		t.unsettledBelow(s, func(h *preparedTxn) bool {
			if t.prepared[h.attempt] != h {
				return true // its Resolve is in the pipeline, so the anchor has nothing to add
			}
			if i := slices.Index(told, h); i >= 0 {
				ats[i] = max(ats[i], s.at)
			} else {
				told, ats = append(told, h), append(ats, s.at)
			}
			return true
		})
	}
	for i, h := range told {
		if pl.deps.Transactions != nil {
			pl.deps.Transactions.Blocked(pl.blockedBy(h, ats[i], now))
		}
	}
}

func (pl *Pipeline) blockedBy(h *preparedTxn, at ids.Revision, now time.Time) Blocked {
	age := now.Sub(h.since)
	return Blocked{
		Range: pl.id, Attempt: h.attempt, Anchor: h.record.Anchor,
		Participants: wire.SpansFromProto(h.record.Participants), Spans: h.lockedSpans(),
		At: at, Expired: age >= lockDeadline, Age: age,
	}
}

// lockedSpans returns the spans of the attempt's locks on keys.
func (h *preparedTxn) lockedSpans() []ids.Span {
	if h.record.Revoke != nil {
		return []ids.Span{wire.SpanFromProto(h.record.RevokeSpan)}
	}
	out := make([]ids.Span, 0, len(h.locks))
	for i := range h.locks {
		if l := &h.locks[i]; !l.isLeaseLock() {
			out = append(out, l.span)
		}
	}
	return out
}

func (pl *Pipeline) watchRecords(t *txnTable, now time.Time) {
	for _, h := range t.prepared {
		if age := now.Sub(h.since); age >= lockDeadline && !h.cleanup && h.spanDeletion == nil {
			pl.deps.Metrics.lockAges.report(now, age)
		}
	}
	if pl.deps.Transactions == nil {
		return
	}
	tellFrom := lockDeadline
	if len(t.locks.waiters) > 0 {
		tellFrom = lockSuspect
	}
	for _, h := range t.prepared {
		if now.Sub(h.since) >= tellFrom && now.Sub(h.told) >= expiredRepeat && !h.cleanup && h.spanDeletion == nil {
			h.told = now
			pl.deps.Transactions.Blocked(pl.blockedBy(h, 0, now))
		}
	}
	for _, o := range t.outcomes {
		if o.committed && now.Sub(o.since) >= unforgottenWait && (o.told.IsZero() || !now.Before(o.due())) {
			o.told = now
			pl.deps.Transactions.Unforgotten(Unforgotten{
				Range: pl.id, Attempt: o.attempt, Anchor: o.record.Anchor, Committed: o.record.Committed,
				Revision: ids.Revision(o.record.Revision), Participants: wire.SpansFromProto(o.record.Participants),
				Age: now.Sub(o.since),
			})
		}
	}
}

// RefuseLocks refuses new locks, and the Prepares that wait for some, because the range is about to change.
func (pl *Pipeline) RefuseLocks() {
	pl.refusePrepares()
	if pl.txns == nil {
		return
	}
	for _, w := range pl.txns.locks.leave(func(w *waiter) bool { return !w.plain() && w.p.prepares() }) {
		pl.refuseWaiter(w, "the range is about to change")
	}
}
