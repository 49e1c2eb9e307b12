package txn

import (
	"context"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// A range that prepares nothing, for whatever reason, must not hold up the transactions of other ranges, nor switch
// off their batching. So the transactions that need such a range leave their batch. While one of them still waits, the
// range is stalled, and new transactions that need it stay out of batches too.
//
// They must not all run alone, though: on a hot key they would abort one another, and keep its range stalled long after
// the cause is gone. So they wait for a missing leader and then queue again, and otherwise take turns if they conflict.

const (
	// stalledForwardsMax limits the transactions of other nodes that may wait here for stalled ranges. The hub gets
	// those of the whole cluster, which would take all its admission slots.
	stalledForwardsMax = transactionsMax / 4
	// spansPause is how long members that read spans run alone after one of them has read too much for a batch.
	spansPause = 10 * time.Second
)

// stalls counts the waiting transactions of each stalled range.
type stalls map[[2]string]stall

type stall struct {
	span    ids.Span
	waiting int
}

// add counts a transaction for some ranges, or removes it if n is -1.
func (s stalls) add(ranges []ids.Span, n int) {
	for _, span := range ranges {
		key := [2]string{string(span.Start), string(span.End)}
		if s[key] = (stall{span, s[key].waiting + n}); s[key].waiting == 0 {
			delete(s, key)
		}
	}
}

// blocking returns the stalled ranges that a member needs.
func (s stalls) blocking(m *member) (spans []ids.Span) {
	for _, st := range s {
		if m.needs(st.span) {
			spans = append(spans, st.span)
		}
	}
	return spans
}

func (m *member) needs(span ids.Span) bool {
	return slices.ContainsFunc(m.t.plan.Writes, span.Overlaps) || slices.ContainsFunc(m.t.plan.Reads, span.Overlaps) ||
		len(m.t.attachments) > 0 && span.Overlaps(ids.LeaseSpan)
}

// leaderless returns a member's key whose range may have no leader, or nil. That doubt can outlast the leader's
// response, so it returns each key only once.
func (m *member) leaderless() []byte {
	for i, o := range m.t.plan.Observe {
		if m.t.s.leaders.MayBeLeaderless(o.Span.Start) && !slices.Contains(m.probed, i) {
			m.probed = append(m.probed, i)
			return o.Span.Start
		}
	}
	return nil
}

// takeTurn is batcher.await, and waits for leaders in between. The caller must call unstall at the end.
func (t *transaction) takeTurn(ctx, prepare context.Context) turn {
	s, m := t.s, newMember(prepare, t)
	for {
		got := turn{alone: true}
		if m != nil {
			got = s.batcher.await(ctx, m)
		}
		// The batcher does not see whether a transaction that is never batched stalls.
		if t.responseMax > 0 && (m == nil || got.stalled != nil || got.leaderless != nil) {
			if t.stalledForward = true; s.stalledForwards.Add(1) > stalledForwardsMax {
				s.batcher.land(got.flight)
				return failedTurn(&ids.UnavailableError{Reason: "too many forwarded transactions wait outside batches"})
			}
		}
		if got.leaderless == nil {
			return got
		}
		t.setStalled(got.stalled)
		if err := s.awaitLeader(prepare, got.leaderless); prepare.Err() != nil {
			return failedTurn(t.timeUp(ctx, err))
		}
		t.unstall()
	}
}

// unstall records that a transaction waits for no stalled range.
func (t *transaction) unstall() {
	if t.setStalled(nil); t.stalledForward {
		t.stalledForward = false
		t.s.stalledForwards.Add(-1)
	}
}

// setStalled replaces the ranges that a transaction waits for.
func (t *transaction) setStalled(ranges []ids.Span) {
	b := &t.s.batcher
	b.mu.Lock()
	defer b.mu.Unlock()
	known := len(b.stalled)
	b.stalled.add(ranges, 1)
	grown := len(b.stalled) > known
	b.stalled.add(t.stalled, -1)
	if t.stalled = ranges; grown {
		b.suspects.noteStall()
		b.removeLocked(b.evictLocked)
		b.scheduleLocked()
	}
}

// evictLocked gives a member its turn if it would hold up a batch, and reports whether it has.
func (b *batcher) evictLocked(m *member) bool {
	got := turn{alone: true}
	if got.stalled = b.stalled.blocking(m); b.suspects.alert() || got.stalled != nil {
		got.leaderless, got.stalled = m.leaderless(), append(got.stalled, b.suspects.of(m.t)...)
	}
	switch {
	case got.leaderless != nil:
		got.stalled = slices.DeleteFunc(got.stalled, func(s ids.Span) bool { return !s.Contains(got.leaderless) })
	case got.stalled == nil && !(m.readsSpan && time.Now().Before(b.spansAgain)):
		return false
	case got.stalled == nil, slices.ContainsFunc(got.stalled, ids.LeaseSpan.Overlaps):
		// It may take long without holding its locks, so it must not hold its keys here.
	case b.held.conflicts(m):
		return false
	default:
		f := &flight{members: []*member{m}, aside: true}
		f.timer, got.flight = time.AfterFunc(time.Until(m.deadline), func() { b.land(f) }), f
		b.held.add(m, 1)
	}
	m.turn <- got
	return true
}

// regroup ends a batch that had no effect, because it stalled, read too much or timed out. Members that can still
// succeed in a batch go back to the head of the queue.
func (b *batcher) regroup(f *flight, e attemptResult) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.landLocked(f)
	if e.err == errLargeSpan {
		b.spansAgain = time.Now().Add(spansPause)
	}
	if b.stalled.add(e.stalled, 1); e.stalled != nil {
		b.suspects.noteStall()
	}
	var retry []*member
	for _, m := range f.members {
		if m.prepare.Err() != nil || b.s.stop.Err() != nil || time.Until(m.deadline) <= 0 {
			b.suspects.add(m.t, e.stalled)
			m.turn <- turn{alone: true} // it has timed out, or the service is closing; running alone reports that
			continue
		}
		if !b.evictLocked(m) {
			retry, b.weight = append(retry, m), b.weight+m.weight
			continue
		}
		m.t.stalled = slices.DeleteFunc(slices.Clone(e.stalled), func(s ids.Span) bool { return !m.needs(s) })
		b.stalled.add(m.t.stalled, 1)
	}
	b.stalled.add(e.stalled, -1)
	b.queue = append(retry, b.queue...)
	b.removeLocked(b.evictLocked)
	b.scheduleLocked()
}
