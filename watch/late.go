package watch

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Watching is a watcher as operators see it.
type Watching struct {
	Context       context.Context // of its stream
	Key, RangeEnd []byte          // as in etcd's request
	// Late is the age of the oldest event that the client has not got, or an upper bound if the watcher reads
	// history. 0: there is none.
	Late time.Duration
	// Revision is up to which the client has all events.
	Revision ids.Revision
	Events   float64 // per second, in the last seconds
}

// heldLooked bounds the events of a fan-in that Watching looks at.
const heldLooked = 1024

// Watching returns the watchers that are furthest behind, then the busiest ones: most of them at most. total
// counts all watchers.
func (h *Hub) Watching(most int) (rows []Watching, total int) {
	held := h.heldBack()
	var all []lateWatcher
	now, period := h.src.Current(), h.period.Load()
	for _, st := range h.openStreams() {
		n := len(all)
		all = st.late(all, held, now, period)
		if total += len(all) - n; len(all) > 2*most+1000 {
			all = latest(all, most)
		}
	}
	for _, l := range latest(all, most) {
		row := Watching{
			Context: l.w.st.identified(), Key: ids.EtcdKey([]byte(l.w.key)), Revision: l.has,
			Events: l.events,
		}
		if l.missing > 0 {
			// 0 means that it has all events
			row.Late = max(h.ages.of(time.Now(), l.missing), time.Millisecond)
		}
		if l.w.end != "" {
			if row.RangeEnd = ids.EtcdKey([]byte(l.w.end)); len(row.RangeEnd) == 0 {
				row.RangeEnd = []byte{0} // up to the end of all keys
			}
		}
		rows = append(rows, row)
	}
	return rows, total
}

func (h *Hub) openStreams() []*stream {
	h.open.Lock()
	defer h.open.Unlock()
	return slices.Collect(maps.Keys(h.open.streams))
}

// lateWatcher is a watcher with how far it is behind.
type lateWatcher struct {
	w       *watcher
	missing ids.Revision // of the first event that it may not have; 0: it has all
	has     ids.Revision
	events  float64
}

// latest returns the watchers that are furthest behind.
func latest(all []lateWatcher, most int) []lateWatcher {
	slices.SortFunc(all, func(a, b lateWatcher) int {
		if late := a.missing > 0; late != (b.missing > 0) {
			return map[bool]int{true: -1, false: 1}[late]
		}
		return cmp.Or(cmp.Compare(a.missing, b.missing), cmp.Compare(b.events, a.events),
			cmp.Compare(a.w.key, b.w.key))
	})
	return all[:min(len(all), most)]
}

// heldBack returns, for watchers that have to wait for other ranges, the oldest event that waits.
func (h *Hub) heldBack() map[*watcher]ids.Revision {
	held := map[*watcher]ids.Revision{}
	for _, m := range h.runs() {
		m.mu.Lock()
		events := m.mu.waiting.events // a heap: the oldest ones are near its beginning
		for _, ev := range events[:min(len(events), heldLooked)] {
			m.mu.set.stab(ev.Key, func(w *watcher) {
				if old := held[w]; w.wants(ev) && (old == 0 || ev.Rev < old) {
					held[w] = ev.Rev
				}
			})
		}
		m.mu.Unlock()
	}
	return held
}

// late appends the watchers of a stream.
func (st *stream) late(
	all []lateWatcher, held map[*watcher]ids.Revision, now ids.Revision, period uint32,
) []lateWatcher {
	st.mu.Lock()
	defer st.mu.Unlock()
	unsent := map[*watcher]ids.Revision{}
	for it := range st.unsentLocked() {
		if first := it.first(); first > 0 && unsent[it.w] == 0 {
			unsent[it.w] = first
		}
	}
	for _, w := range st.mu.watchers {
		if w.state >= dead {
			continue
		}
		l := lateWatcher{w: w, has: ids.Revision(w.pos.Load()), events: w.sent.perSecond(period)}
		if w.state == synced && w.m != nil {
			l.has = max(l.has, w.m.at())
		}
		switch {
		case unsent[w] > 0:
			l.missing = unsent[w]
		case held[w] > 0:
			l.missing = held[w]
		case w.state != synced && l.has < now:
			l.missing = l.has + 1
		}
		if l.missing > 0 {
			l.has = min(l.has, l.missing-1)
		}
		all = append(all, l)
	}
	return all
}

// ratePeriod is the time in which the events of a watcher are counted together.
const ratePeriod = 5 * time.Second

// rate counts the events of a watcher. It is guarded by the mu of the watcher's stream.
type rate struct{ period, now, last uint32 }

func (r *rate) add(period uint32, events int) {
	if r.period != period {
		if r.last = 0; r.period+1 == period {
			r.last = r.now
		}
		r.period, r.now = period, 0
	}
	r.now += uint32(events)
}

// perSecond returns the rate in the last period that is complete.
func (r *rate) perSecond(period uint32) float64 {
	switch period - r.period {
	case 0:
		return float64(r.last) / ratePeriod.Seconds()
	case 1:
		return float64(r.now) / ratePeriod.Seconds()
	}
	return 0
}
