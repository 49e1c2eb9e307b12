package txn

import (
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// A batch can be held up although no breaker is open, usually by a stuck lock or by a lease that is being revoked. It
// does not learn which of its keys is to blame. So the range becomes an obstacle: the members that need it leave the
// batch, and new ones stay out of batches while one of these still waits. If that one fails, its keys remain obstacles,
// because its client will retry. TestBatchesBesideStuckLock fails without obstacles.
//
// Such members must not all run at once, though: on a hot key they would abort one another, and keep the obstacle in
// place long after its cause is gone. So they take turns if they conflict.

const (
	// failedKeysFor is how long the keys of a failed transaction remain obstacles, unless another one succeeds on them.
	failedKeysFor = time.Minute
	// failedKeysMax is small because overload causes failures too, and must not end batching.
	failedKeysMax = 64
	// spansPause is how long members that read spans run alone after one of them has read too much for a batch.
	spansPause = 10 * time.Second
)

// obstacles are the spans that batches avoid, by their bounds.
type obstacles map[[2]string]obstacle

type obstacle struct {
	span    ids.Span
	waiting int       // the transactions that it has stalled, and that are still running
	until   time.Time // it lasts at least until then
}

func boundsOf(s ids.Span) [2]string { return [2]string{string(s.Start), string(s.End)} }

// add counts a transaction as waiting for some spans, or removes it if n is -1.
func (all obstacles) add(spans []ids.Span, n int) {
	for _, span := range spans {
		o := all[boundsOf(span)]
		all[boundsOf(span)] = obstacle{span, o.waiting + n, o.until}
	}
}

// addFailure records that a transaction has failed after some ranges had stalled it.
func (all obstacles) addFailure(t *transaction, stalled []ids.Span) {
	for _, key := range t.plan.Observe {
		o, known := all[boundsOf(key.Span)]
		if known || len(all) < failedKeysMax && slices.ContainsFunc(stalled, key.Span.Overlaps) {
			all[boundsOf(key.Span)] = obstacle{key.Span, o.waiting, time.Now().Add(failedKeysFor)}
		}
	}
}

// of returns the obstacles that a member needs, and drops those that have ended.
func (all obstacles) of(m *member) (spans []ids.Span) {
	for bounds, o := range all {
		if o.waiting == 0 && time.Now().After(o.until) {
			delete(all, bounds)
		} else if m.needs(o.span) {
			spans = append(spans, o.span)
		}
	}
	return spans
}

func (m *member) needs(span ids.Span) bool {
	return slices.ContainsFunc(m.t.plan.Writes, span.Overlaps) || slices.ContainsFunc(m.t.plan.Reads, span.Overlaps) ||
		len(m.t.attachments) > 0 && span.Overlaps(ids.LeaseSpan)
}

// leave updates the obstacles when a transaction ends. b may be nil.
func (b *batcher) leave(t *transaction, err error) {
	if b == nil {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.obstacles.add(t.stalled, -1)
	switch {
	case len(b.obstacles) == 0:
	case err != nil && !isRefusal(err):
		b.obstacles.addFailure(t, t.stalled)
	default:
		for _, key := range t.plan.Observe {
			if b.obstacles[boundsOf(key.Span)].waiting == 0 {
				delete(b.obstacles, boundsOf(key.Span))
			}
		}
	}
}

// evictLocked gives a member its turn if it might hold up a batch, and reports whether it has.
func (b *batcher) evictLocked(m *member) bool {
	if m.t.mayBeStuck() {
		m.turn <- turn{again: true}
		return true
	}
	return b.setAsideLocked(m)
}

// setAsideLocked lets a member run alone if it needs an obstacle and it is its turn, and reports whether it has.
func (b *batcher) setAsideLocked(m *member) bool {
	got := turn{alone: true}
	switch got.stalled = b.obstacles.of(m); {
	case got.stalled == nil && !(m.readsSpan && time.Now().Before(b.spansAgain)):
		return false
	case got.stalled == nil, slices.ContainsFunc(got.stalled, ids.LeaseSpan.Overlaps):
		// It may take long without holding its locks, so it must not hold its keys here.
	case b.held.conflicts(m):
		return false
	default:
		f := &flight{members: []*member{m}}
		f.timer, got.flight = time.AfterFunc(time.Until(m.deadline), func() { b.land(f) }), f
		b.held.add(m, 1)
	}
	m.turn <- got
	return true
}

// regroup ends a batch that had no effect, because it stalled, read too much, timed out or was declined. Members that can
// still succeed in a batch go back to the head of the queue.
func (b *batcher) regroup(f *flight, e attemptResult) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.landLocked(f)
	if e.err == errLargeSpan {
		b.spansAgain = time.Now().Add(spansPause)
	}
	b.obstacles.add(e.stalled, 1)
	younger := b.queue
	b.queue = nil
	for _, m := range f.members {
		m.declined = m.declined || e.err == errDeclined
		switch {
		case m.prepare.Err() != nil || b.s.stop.Err() != nil || time.Until(m.deadline) <= 0:
			b.obstacles.addFailure(m.t, e.stalled)
			m.turn <- turn{alone: true} // it has timed out, or the service is closing; running alone reports that
		case b.setAsideLocked(m):
			m.t.stalled = slices.DeleteFunc(slices.Clone(e.stalled), func(s ids.Span) bool { return !m.needs(s) })
			b.obstacles.add(m.t.stalled, 1)
		default:
			b.enqueueLocked(m)
		}
	}
	b.obstacles.add(e.stalled, -1)
	b.queue = append(b.queue, younger...)
	b.removeLocked(b.evictLocked)
	b.scheduleLocked()
}
