package participant

import (
	"bytes"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
)

// lockedSpansMax bounds the spans that a claim lists, and lockedBytesMax the bytes of their keys. A
// single span is always listed. The claims of many ranges go to another node in one message.
var lockedSpansMax = threshold.New("participant.lockedSpansMax", 256, 3)

const lockedBytesMax = 64 << 10

// overdueSpansMax replaces lockedSpansMax for overdue locks, which may stay until a lost range returns. Watchers of the
// keys between two merged spans would have to wait as long.
const overdueSpansMax = 4096

// Settler is a Settle that waits. Its reader wants to read spans at a revision, so it waits until every transaction
// that may write there has ended, or is known to get a greater revision.
type Settler struct {
	request  *Request
	spans    []ids.Span
	at       ids.Revision
	proven   bool      // whatever a later leader prepares is known to commit above at
	notified time.Time // when the leader last reported the transactions that block it
	done     bool      // it has its response
}

// AddSettler takes a Settle. The caller must call Confirmed once it has a claim at or above the Settle's revision,
// because a leader that was superseded without noticing does not know what its successor has prepared.
func (p *Participant) AddSettler(r *Request, op *pontoonpb.SettleRequest) *Settler {
	s := &Settler{
		request: r, spans: wire.SpansFromProto(op.Spans), at: ids.Revision(op.At), notified: r.Arrived.Add(settleDelay - settleRepeat),
	}
	p.settlers = append(p.settlers, s)
	p.checkBy(r.Arrived.Add(settleDelay))
	return s
}

// Confirmed takes the result of a Settle's leadership confirmation, and reports whether to call Settle.
func (p *Participant) Confirmed(s *Settler, err error) bool {
	switch {
	case s.done:
		return false
	case err != nil:
		s.done = true
		p.settlers = slices.DeleteFunc(p.settlers, func(o *Settler) bool { return o == s })
		p.finish(s.request, nil, err)
		return false
	}
	s.proven = true
	return true
}

// HasSettlers reports whether a Settle is waiting.
func (p *Participant) HasSettlers() bool { return len(p.settlers) > 0 }

// Settle responds to the Settles that no undecided transaction blocks, and reports whether there were any. last is
// the end of the leader's log, which their readers have to wait for.
func (p *Participant) Settle(last uint64) (responded bool) {
	p.settlers = slices.DeleteFunc(p.settlers, func(s *Settler) bool {
		if !s.proven || p.unsettledBelow(s, func(*preparedTxn) bool { return false }) {
			return false
		}
		s.done, responded = true, true
		p.finish(s.request, &pontoonpb.SettleReply{Index: last}, nil)
		return true
	})
	return responded
}

// Decidable reports whether a Query has to be evaluated: its attempt has an outcome, or it may abort the attempt.
func (p *Participant) Decidable(op *pontoonpb.QueryRequest) bool {
	return op.Abort || p.outcomes[wire.AttemptFromProto(op.Attempt)] != nil
}

// Undecided returns the response to a Query that is not Decidable. current is from an exchange that began after the
// Query arrived, so the attempt's revision will be greater.
func (p *Participant) Undecided(op *pontoonpb.QueryRequest, current ids.Revision) *pontoonpb.QueryReply {
	// An attempt that still waits for its locks gets its revision even later.
	if a := wire.AttemptFromProto(op.Attempt); p.prepared[a] != nil || p.locks.Waits(a) {
		return &pontoonpb.QueryReply{Outcome: pontoonpb.Outcome_OUTCOME_UNDECIDED, Revision: int64(current)}
	}
	return &pontoonpb.QueryReply{} // it may have been committed and forgotten, so its revision is unknown
}

// unsettledBelow reports whether undecided transactions block a Settle. It calls fn for each until fn returns false.
func (t *table) unsettledBelow(s *Settler, fn func(*preparedTxn) bool) (any bool) {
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

// RaiseCommitAfter raises an attempt's commit-after bound to what its anchor reported. Call Settle next.
func (p *Participant) RaiseCommitAfter(a ids.Attempt, floor ids.Revision) {
	for _, h := range []*preparedTxn{p.prepared[a], p.unsettled[a]} {
		if h != nil {
			h.commitAfter = max(h.commitAfter, floor)
		}
	}
}

// LockedSpan is a span under an exclusive lock of an undecided transaction. Its revision will be greater than
// CommitAfter.
type LockedSpan struct {
	Span        ids.Span
	CommitAfter ids.Revision
	// Deleting is set if the transaction has committed and the leader is applying its deletions, which may take many
	// entries. A Settle cannot move such a lock.
	Deleting bool
}

// Locked returns the locks that a claim of revision at does not cover.
func (t *table) Locked(at ids.Revision) []LockedSpan {
	if len(t.unsettled) == 0 {
		return nil
	}
	var undecided, overdue, deleting []LockedSpan
	for _, h := range t.unsettled {
		switch {
		case h.commitAfter >= at:
		case h.spanDeletion.running():
			for _, s := range h.spanDeletion.spans {
				deleting = append(deleting, LockedSpan{Span: s, CommitAfter: h.commitAfter, Deleting: true})
			}
		case !h.reportedAt.IsZero():
			for _, s := range h.spans {
				overdue = append(overdue, LockedSpan{Span: s, CommitAfter: h.commitAfter})
			}
		default:
			for _, s := range h.spans {
				undecided = append(undecided, LockedSpan{Span: s, CommitAfter: h.commitAfter})
			}
		}
	}
	most := lockedSpansMax.Get()
	return slices.Concat(fitLocked(undecided, most), fitLocked(overdue, overdueSpansMax), fitLocked(deleting, most))
}

// fitLocked sorts locks, and merges them until they fit into a claim.
func fitLocked(out []LockedSpan, most int) []LockedSpan {
	size := 0
	for _, l := range out {
		size += len(l.Span.Start) + len(l.Span.End)
	}
	slices.SortFunc(out, func(a, b LockedSpan) int { return bytes.Compare(a.Span.Start, b.Span.Start) })
	if size > lockedBytesMax {
		most = max(1, min(most, len(out)*lockedBytesMax/size))
	}
	if len(out) <= most {
		return out
	}
	// There are too many, so adjacent spans are merged.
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

// CapsClaims reports whether a transaction may be holding back claims.
func (t *table) CapsClaims() bool { return len(t.unsettled) > 0 }

// Cap lowers a revision to what a replica may claim for the whole range once it has applied a batch that is about to
// be appended: at most the commit-after bound of each transaction that is prepared by then and has not ended. batch
// has the steps of that batch, and ahead those of the unapplied batches before it.
func (t *table) Cap(at ids.Revision, ahead, batch []*Step) ids.Revision {
	var ended map[*preparedTxn]bool
	for _, s := range append(slices.Clip(ahead), batch...) {
		if s.ends != nil {
			if ended == nil {
				ended = make(map[*preparedTxn]bool)
			}
			ended[s.ends] = true
		}
	}
	limit := func(h *preparedTxn) {
		if h != nil && len(h.spans) > 0 && !ended[h] {
			at = min(at, h.commitAfter)
		}
	}
	for _, h := range t.unsettled {
		limit(h)
	}
	for _, s := range batch {
		limit(s.prepares)
	}
	return at
}

// Hold lowers a revision to the least commit-after bound of the transactions that may still write here. locked is
// true if the result is such a bound.
func (t *table) Hold(hold ids.Revision) (_ ids.Revision, locked bool) {
	for _, h := range t.unsettled {
		if len(h.spans) > 0 && h.commitAfter <= hold {
			hold, locked = h.commitAfter, true
		}
	}
	return hold, locked
}
