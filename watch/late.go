package watch

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/stream"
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
	var all []stream.Lag
	now := h.src.Current()
	for _, st := range h.streams.All() {
		n := len(all)
		all = st.Lags(all, held, now)
		if total += len(all) - n; len(all) > 2*most+1000 {
			all = latest(all, most)
		}
	}
	for _, l := range latest(all, most) {
		row := Watching{
			Context: l.Watcher.Context(), Key: ids.EtcdKey([]byte(l.Watcher.Key)), Revision: l.Has,
			Events: l.Events,
		}
		if l.Missing > 0 {
			// 0 means that it has all events
			row.Late = max(h.ages.of(time.Now(), l.Missing), time.Millisecond)
		}
		if l.Watcher.End != "" {
			if row.RangeEnd = ids.EtcdKey([]byte(l.Watcher.End)); len(row.RangeEnd) == 0 {
				row.RangeEnd = []byte{0} // up to the end of all keys
			}
		}
		rows = append(rows, row)
	}
	return rows, total
}

// latest returns the watchers that are furthest behind.
func latest(all []stream.Lag, most int) []stream.Lag {
	slices.SortFunc(all, func(a, b stream.Lag) int {
		if late := a.Missing > 0; late != (b.Missing > 0) {
			return map[bool]int{true: -1, false: 1}[late]
		}
		return cmp.Or(cmp.Compare(a.Missing, b.Missing), cmp.Compare(b.Events, a.Events),
			cmp.Compare(a.Watcher.Key, b.Watcher.Key))
	})
	return all[:min(len(all), most)]
}

// heldBack returns, for watchers that have to wait for other ranges, the oldest event that waits.
func (h *Hub) heldBack() map[*stream.Watcher]ids.Revision {
	held := map[*stream.Watcher]ids.Revision{}
	for _, m := range h.runs() {
		m.mu.Lock()
		events := m.mu.waiting.events // a heap: the oldest ones are near its beginning
		for _, ev := range events[:min(len(events), heldLooked)] {
			m.mu.set.stab(ev.Key, func(w *watcher) {
				if old := held[&w.Watcher]; w.Wants(ev) && (old == 0 || ev.Rev < old) {
					held[&w.Watcher] = ev.Rev
				}
			})
		}
		m.mu.Unlock()
	}
	return held
}
