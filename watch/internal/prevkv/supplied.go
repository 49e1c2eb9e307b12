package prevkv

import (
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/event"
)

// Demand tracks the watchers of a fan-in that have prev_kv. Span may be called at any time. The caller serializes the
// other methods.
type Demand struct {
	watchers int
	hull     atomic.Pointer[ids.Span] // covers their spans, and shrinks only when the last one leaves
}

// Add counts a watcher.
func (d *Demand) Add(span ids.Span) {
	d.watchers++
	hull := ids.Hull(d.Span(), span)
	d.hull.Store(&hull)
}

// Remove reverts Add.
func (d *Demand) Remove() {
	d.watchers--
	if d.watchers == 0 {
		d.hull.Store(nil)
	}
}

// Span returns the keys for which the Source should supply previous versions.
func (d *Demand) Span() ids.Span {
	if span := d.hull.Load(); span != nil {
		return *span
	}
	return ids.Span{}
}

// Link sets Prev to the key's newest version of an earlier revision, where events has one. events must be in
// order, and have all versions of their revisions. An event is replaced by a copy, because others may share it.
func Link(events []*event.Event) {
	type seen struct{ last, prev *event.Event } // prev is the previous version of last
	keys := map[string]*seen{}
	for i, ev := range events {
		s := keys[string(ev.Key)]
		switch {
		case s == nil:
			s = &seen{prev: ev.Prev}
			keys[string(ev.Key)] = s
		case s.last.Rev < ev.Rev:
			s.prev = s.last
		}
		if s.last = ev; ev.Prev != s.prev {
			linked := *ev
			linked.Prev = s.prev
			events[i] = &linked
		}
	}
}

// Without returns a copy of an event without its previous version.
func Without(ev *event.Event) *event.Event {
	bare := *ev
	bare.Prev = nil
	return &bare
}

// Room is what a window reserves for a previous value that has to be fetched. Most updates barely change the
// size of a value.
func Room(ev *event.Event) int64 {
	if ev.Prev != nil || ev.Create == ev.Rev {
		return 0
	}
	return int64(len(ev.Value) + len(ev.Value)/8)
}
