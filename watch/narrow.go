package watch

import (
	"cmp"

	"github.com/pontoon-kv/pontoon/internal/optional"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// A fan-in over whole ranges serves all their watchers, but brings all their events to the node. If a watcher needs
// only a part of a range on another node, it gets a narrow fan-in for its own span, whose feeds carry nothing else.

// narrowMax bounds the narrow fan-ins over one run of ranges. Beyond that, one for the whole run is cheaper. Only the
// watchers of one fan-in share their reads of history, so the bound is lower for a watcher that starts behind.
const narrowMax, narrowMaxBehind = 16, 2

// runKey names a fan-in. start and end are those of a run of ranges. from and to are set if the fan-in is narrower.
type runKey struct {
	start, end, from, to string
	detour               bool // see detour.go
}

func runOf(descs []*ids.Descriptor) runKey {
	return runKey{start: string(descs[0].Span.Start), end: string(descs[len(descs)-1].Span.End)}
}

func (k runKey) whole() runKey { return runKey{start: k.start, end: k.end} }

func (k runKey) span() ids.Span {
	return ids.Span{Start: []byte(cmp.Or(k.from, k.start)), End: []byte(cmp.Or(k.to, k.end))}
}

func (h *Hub) remote(d *ids.Descriptor) bool {
	src, ok := h.src.(optional.RemoteSource)
	return ok && src.Remote(d)
}

// narrowKey returns the key of the narrowest useful fan-in for a watcher of some ranges.
func (h *Hub) narrowKey(w *watcher, descs []*ids.Descriptor) runKey {
	key, span := runOf(descs), w.span()
	if string(span.Start) > key.start && h.remote(descs[0]) {
		key.from = string(span.Start)
	}
	if string(span.End) < key.end && h.remote(descs[len(descs)-1]) {
		key.to = string(span.End)
	}
	return key
}

// chooseLocked returns the key of the fan-in that a watcher enters, given its narrowKey.
func (h *Hub) chooseLocked(key runKey, behind bool) runKey {
	if key.detour {
		return key
	}
	whole, most := key.whole(), narrowMax
	if behind {
		most = narrowMaxBehind
	}
	if h.mu.fanIns[whole] != nil || h.mu.fanIns[key] == nil && h.mu.narrow[whole] >= most {
		return whole
	}
	return key
}

// countLocked notes that a fan-in was added (1) or removed (-1).
func (h *Hub) countLocked(key runKey, n int) {
	if whole := key.whole(); key != whole && !key.detour {
		if h.mu.narrow[whole] += n; h.mu.narrow[whole] == 0 {
			delete(h.mu.narrow, whole)
		}
	}
}

// feedKey names a feed. from and to are set if it has only a part of the range's events.
type feedKey struct {
	id       ids.RangeID
	from, to string
}

// feedKeyOf returns the key of the narrowest useful feed for an input.
func (h *Hub) feedKeyOf(l *input) feedKey {
	if l.span.Covers(l.desc.Span) || !h.remote(l.desc) {
		return feedKey{id: l.desc.ID}
	}
	return feedKey{l.desc.ID, string(l.span.Start), string(l.span.End)}
}

// WatchedSpan tells the Source which events the feed needs. An empty span means all.
func (f *feed) WatchedSpan() ids.Span {
	return ids.Span{Start: []byte(f.key.from), End: []byte(f.key.to)}
}
