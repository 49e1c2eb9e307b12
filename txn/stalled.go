package txn

import (
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// A range that prepares nothing, for whatever reason, must not hold up the transactions of other ranges, nor switch
// off their batching. So the transactions that need such a range leave their batch and run alone. While one of
// them still waits, the range is stalled, and new transactions that need it run alone too.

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

// block reports whether a member needs a stalled range.
func (s stalls) block(m *member) bool {
	for _, st := range s {
		if m.needs(st.span) {
			return true
		}
	}
	return false
}

func (m *member) needs(span ids.Span) bool {
	return slices.ContainsFunc(m.t.plan.Writes, span.Overlaps) || slices.ContainsFunc(m.t.plan.Reads, span.Overlaps)
}

// setStalled replaces the ranges that a transaction waits for.
func (t *transaction) setStalled(ranges []ids.Span) {
	b := &t.s.batcher
	b.mu.Lock()
	defer b.mu.Unlock()
	b.stalled.add(t.stalled, -1)
	b.stalled.add(ranges, 1)
	if t.stalled = ranges; len(ranges) > 0 {
		b.evictLocked()
		b.scheduleLocked()
	}
}

// evictLocked lets the queued members that need a stalled range run alone.
func (b *batcher) evictLocked() {
	b.queue = slices.DeleteFunc(b.queue, func(m *member) bool {
		if !b.stalled.block(m) {
			return false
		}
		b.setQueuedLocked(m, false)
		m.turn <- turn{alone: true}
		return true
	})
}

// regroup ends a batch that had no effect, because ranges stalled or it timed out. Members that can still succeed in a
// batch go back to the head of the queue.
func (b *batcher) regroup(f *flight, stalled []ids.Span) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.landLocked(f)
	var retry []*member
	for _, m := range f.members {
		if m.expired || b.s.stop.Err() != nil || time.Since(m.t.timing.begun) >= b.s.cfg.Timeout {
			m.turn <- turn{alone: true} // it has timed out, or the service is closing; running alone reports that
			continue
		}
		m.t.stalled = slices.DeleteFunc(slices.Clone(stalled), func(s ids.Span) bool { return !m.needs(s) })
		b.stalled.add(m.t.stalled, 1)
		b.setQueuedLocked(m, true)
		retry = append(retry, m)
	}
	b.queue = append(retry, b.queue...)
	b.evictLocked()
	b.scheduleLocked()
}
