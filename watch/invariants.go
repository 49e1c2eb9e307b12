package watch

import (
	"fmt"

	"github.com/pontoon-kv/pontoon/internal/invariants"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/event"
)

// The checkers of a fan-in need its mu, unless it is not shared yet.

// checkFrontier checks a fan-in after an attempt to advance its frontier from before.
func checkFrontier(m *fanIn, before ids.Revision) error {
	mu, at := &m.mu, m.at()
	switch reached := max(before, ids.Revision(m.heading.Load())); {
	case at < reached:
		return fmt.Errorf("fan-in %v: the frontier regressed from %d to %d", m.span, reached, at)
	case mu.spillTo > 0 && (mu.spillTo <= at || mu.set.n > 0):
		return fmt.Errorf("fan-in %v: spilled up to %d, with frontier %d and %d synced watchers",
			m.span, mu.spillTo, at, mu.set.n)
	}
	if events := mu.waiting.events; len(events) > 0 && events[0].Rev <= at {
		return fmt.Errorf("fan-in %v: frontier %d passed an unreleased event at %d", m.span, at, events[0].Rev)
	}
	// The rest holds only right after an advance, because a node's claims may fall below the frontier.
	if at == before || !invariants.Sample(len(mu.inputs)) {
		return nil
	}
	for _, l := range mu.inputs {
		v := l.v
		if l.parked {
			v = l.node.v
		}
		if v < at {
			return fmt.Errorf("fan-in %v: frontier %d passed range %d, which is resolved up to %d", m.span, at, l.desc.ID, v)
		}
	}
	return nil
}

// checkReleased checks the events that are released while the frontier advances to v: each is above the frontier,
// and they are in order, without duplicates.
func checkReleased(m *fanIn, events []*event.Released, v ids.Revision) error {
	for i, e := range events {
		switch {
		case e.Rev <= m.at() || e.Rev > v:
			return fmt.Errorf("fan-in %v: released revision %d, outside (%d, %d]", m.span, e.Rev, m.at(), v)
		case i > 0 && event.Compare(events[i-1].Event, e.Event) >= 0:
			return fmt.Errorf("fan-in %v: released %s at %d twice or out of order", m.span, ids.KeyString(e.Key), e.Rev)
		}
	}
	return nil
}

// checkInputs checks that exactly one feed delivers each key of a fan-in. Many inputs are sampled.
func checkInputs(m *fanIn) error {
	if !invariants.Sample(len(m.mu.inputs)) {
		return nil
	}
	if err := invariants.Tiled(m.span, m.mu.inputs, func(l *input) ids.Span { return l.span }); err != nil {
		return fmt.Errorf("inputs of a fan-in: %w", err)
	}
	return nil
}

// checkReads checks that a catch-up reads each key of its window's span from exactly one range.
func checkReads(reads []RangeRead, span ids.Span) error {
	if err := invariants.Tiled(span, reads, func(r RangeRead) ids.Span { return r.Span }); err != nil {
		return fmt.Errorf("ranges of a catch-up: %w", err)
	}
	return nil
}
