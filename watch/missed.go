package watch

import (
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// After a range recovery, a transaction can commit at a revision that a range has already claimed as final. Its
// events cannot be sent in order any more, so the watchers of their keys are canceled as compacted.

// missed describes the events that a fan-in got below its frontier.
type missed struct {
	span ids.Span     // covers their keys
	rev  ids.Revision // the greatest of their revisions
	seq  uint32       // Hub.misses after the last of them; 0: there were none
}

// concerns reports whether a watcher may have passed the events without getting them. One that was created later
// finds them in storage.
func (x *missed) concerns(w *watcher) bool {
	return w.misses < x.seq && w.Start <= x.rev && w.Span().Overlaps(x.span)
}

// checkBatchLocked looks for events below the frontier. A feed that lags behind its predecessor repeats events, so
// only batches that lie wholly after the input's position count. If an input is not live, its read of the history
// is rejected instead, because the recovery has raised the range's physical floor.
func (m *fanIn) checkBatchLocked(l *input, b Batch) {
	fresh := l.live && l.fed >= l.delivered && b.Index > l.delivered
	l.fed = max(l.fed, b.Index)
	if !fresh || len(b.Events) == 0 || b.Events[0].Rev > m.at() {
		return
	}
	x, found := m.mu.missed, false
	for _, ev := range b.Events {
		if ev.Rev > m.at() || !l.span.Contains(ev.Key) {
			continue
		}
		if x.rev == 0 || string(ev.Key) < string(x.span.Start) {
			x.span.Start = slices.Clone(ev.Key)
		}
		if string(ev.Key) >= string(x.span.End) {
			x.span.End = ids.Next(ev.Key)
		}
		x.rev, found = max(x.rev, ev.Rev), true
	}
	if found {
		m.missLocked(x)
	}
}

// missLocked removes the affected watchers from the synced ones, so that they get nothing further. They are canceled
// when their catch-ups run, as are those that were catching up already.
func (m *fanIn) missLocked(x missed) {
	x.seq = m.h.misses.Add(1)
	for _, w := range m.mu.set.all() {
		if x.concerns(w) {
			m.evictLocked(w)
		}
	}
	m.mu.missed = x
	m.mu.ring.reset(m.at())
	m.windows.Forget()
	m.h.resume(m.mu.parked)
	m.h.resume(m.mu.joining) // or they could move to a fan-in that does not know of the events
	m.mu.parked, m.mu.joining = nil, nil
}

// cancelMissed cancels a watcher that may have missed an event.
func (c *catchUp) cancelMissed() {
	w := c.w
	w.Compact(max(c.h.src.Floor(), ids.Revision(w.Pos.Load())+1))
	c.Done()
}
