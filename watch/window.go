package watch

import (
	"bytes"
	"container/list"
	"math"
	"slices"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/budget"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/allowance"
	"github.com/pontoon-kv/pontoon/watch/internal/event"
)

// Clients tend to reconnect together, so the watchers of a fan-in share the history that any of them reads. It is
// cached in windows of revisions. A watcher uses the window that contains its position, waits for it if it is still
// being read, and otherwise reads a new one.
//
// A window covers the span of its reader. Watchers of different spans, such as single keys, share wide windows,
// which cover the whole fan-in. That may be far more history than they need, so wide reads are paid from a credit
// that grows with the number of watchers. A wide read that exceeds it is abandoned.
//
// History that does not fit one window is outlined first (outline.go).
//
// History at or below the frontier does not change, except as described in missed.go.

const (
	// windowKept is how long an unused window stays in the cache. One that a watcher is within stays until memory is short.
	windowKept = 5 * time.Second
	// windowOverhead is the approximate size of an empty window.
	windowOverhead = 512
	// Parameters of spareFor, which limits the history that a watcher reads for others.
	spareMin, spareFactor = 256 << 10, 6
)

// lookBackMax is how many revisions before its position a watcher reads for others of its span.
var lookBackMax = threshold.New("watch.lookBackMax", 1<<14, 4)

// wideCredit is the size of wide reads that one watcher pays for. Reading that much costs about as much as
// a few calls to another node.
var wideCredit = threshold.New("watch.wideCredit", 32<<10, 8000)

// historyBytesMin is the smallest default of Config.HistoryBytes, and the most that is cached for future watchers.
const historyBytesMin = 64 << 20

var historyBytesMax = threshold.New("watch.historyBytes", math.MaxInt, 40000)

// historyBytesFor returns the default of Config.HistoryBytes. Larger windows have more events in each block that they read.
func historyBytesFor(bufferBytes int64) int64 {
	return min(max(bufferBytes, historyBytesMin), int64(historyBytesMax.Get()))
}

// history is the hub's cache of windows. Its mutex is taken last, and guards all windows and sharing states.
type history struct {
	lent atomic.Int64 // bytes of cached windows, and of those that are being read

	mu     sync.Mutex
	lru    list.List // of *window, least recently used first; without those that are being read
	cached int64     // bytes of the windows in lru
}

// sharing is a fan-in's part of the cache.
type sharing struct {
	windows map[seriesKey][]*window // disjoint, in revision order
	credit  atomic.Int64            // bytes that wide reads may still cost
	needed  int64                   // the credit at which a wide read is tried again
}

// seriesKey says what a series of windows contains. The key of wide windows is empty.
type seriesKey struct {
	key, end string
	previous bool // events carry their previous versions
	noDelete bool // deletions are left out, so that a large one does not affect watchers that filter them
	outlines bool // the windows are outlines of the series without this flag; see outline.go
}

func (k seriesKey) wide() bool { return k.key == "" }

// window is the history of a span in (from, to].
type window struct {
	m        *fanIn
	series   seriesKey
	from, to ids.Revision
	// Its reader needs only the events above needed. The read is abandoned if the others exceed spare bytes.
	needed  ids.Revision
	spare   int64
	readers atomic.Int32 // number of watchers that have got only a part of it; such a window is evicted last
	outline *outline     // lists its keys; nil until the history has been outlined

	listed  bool
	waiters []*catchUp    // catch-ups that wait while it is being read
	content *content      // nil while it is being read, and after eviction
	place   *list.Element // in history.lru
	used    time.Time
}

// content is the result of a pass. It is never modified.
type content struct {
	to     ids.Revision
	events []*Event          // in the order in which they are sent
	forms  []*event.Released // the wire forms of events, unless the window is wide
	byKey  []int32           // if it is wide: the indexes of events, ordered by key
	large  *allowance.Shared // the memory of events if they exceed a window; bytes then excludes it
	bytes  int64

	outline *outline // instead of events, in a series of outlines
}

func newContent(pl *plan, events []*Event, size int64, large *allowance.Shared) *content {
	x := &content{to: pl.to, events: events, bytes: size + windowOverhead + int64(len(pl.series.key)+len(pl.series.end))}
	if large != nil {
		x.large, x.bytes = large, x.bytes-size
	}
	if !pl.series.wide() {
		x.forms = make([]*event.Released, len(events))
		for i, ev := range events {
			x.forms[i] = event.NewOld(ev)
			x.forms[i].Large = large
		}
		return x
	}
	x.byKey = make([]int32, len(events))
	for i := range x.byKey {
		x.byKey[i] = int32(i)
	}
	slices.SortFunc(x.byKey, func(a, b int32) int { return bytes.Compare(events[a].Key, events[b].Key) })
	return x
}

// each calls f in order for the watcher's events above a position, until f returns false. e may be nil.
func (x *content) each(w *watcher, pos ids.Revision, f func(ev *Event, e *event.Released) bool) {
	first := sort.Search(len(x.events), func(i int) bool { return x.events[i].Rev > pos })
	if x.byKey == nil {
		for i := first; i < len(x.events) && f(x.events[i], x.forms[i]); i++ {
		}
		return
	}
	var own []int32
	at := sort.Search(len(x.byKey), func(i int) bool { return string(x.events[x.byKey[i]].Key) >= w.key })
	for ; at < len(x.byKey) && w.covers(x.events[x.byKey[at]].Key); at++ {
		if i := x.byKey[at]; int(i) >= first {
			own = append(own, i)
		}
	}
	slices.Sort(own)
	for _, i := range own {
		if !f(x.events[i], nil) {
			return
		}
	}
}

// after returns the index of the first window that ends above a position.
func after(series []*window, pos ids.Revision) int {
	return sort.Search(len(series), func(i int) bool { return series[i].to > pos })
}

// seriesOf returns the series that can serve a watcher.
func seriesOf(w *watcher) (own, wide seriesKey) {
	previous := w.flags&prevKV != 0
	return seriesKey{key: w.key, end: w.end, previous: previous, noDelete: w.flags&noDelete != 0}, seriesKey{previous: previous}
}

// lookUpLocked returns a window for a watcher that contains the revision after pos, or nil.
func (h *Hub) lookUpLocked(m *fanIn, w *watcher, pos ids.Revision) *window {
	own, wide := seriesOf(w)
	h.outlineLocked(m, own, pos) // stays cached while a slow client takes the window before its next one
	for _, key := range [...]seriesKey{own, wide} {
		series := m.sharing.windows[key]
		if i := after(series, pos); i < len(series) && series[i].from <= pos {
			if win := series[i]; win.content != nil {
				win.used = time.Now()
				h.history.lru.MoveToBack(win.place)
			}
			return series[i]
		}
	}
	return nil
}

// cachedWindow is findWindow for any position, but neither waits nor reads. The content is nil if it is not cached.
func (h *Hub) cachedWindow(m *fanIn, w *watcher, pos ids.Revision) (*window, *content) {
	h.history.mu.Lock()
	defer h.history.mu.Unlock()
	if win := h.lookUpLocked(m, w, pos); win != nil {
		return win, win.content
	}
	return nil, nil
}

// findWindow returns the window that contains a watcher's position, and its content. If another watcher is reading
// it, the window takes over the catch-up, and both results are nil. If only the content is nil, the window is new and
// the caller has to read it.
func (h *Hub) findWindow(c *catchUp, m *fanIn, frontier ids.Revision) (*window, *content) {
	s, pos, floor := &m.sharing, ids.Revision(c.w.pos.Load()), h.src.Floor()
	own, wide := seriesOf(c.w)
	h.history.mu.Lock()
	defer h.history.mu.Unlock()
	switch win := h.lookUpLocked(m, c.w, pos); {
	case win == nil:
	case win.content == nil:
		win.waiters = append(win.waiters, c)
		return nil, nil
	default:
		return win, win.content
	}
	key, back := own, ids.Revision(lookBackMax.Get())
	o, end := h.outlineLocked(m, own, pos)
	if o == nil && s.worthWide(own) {
		key, back, end = wide, windowMax, frontier
	}
	series := s.windows[key]
	i := after(series, pos)
	win := &window{m: m, series: key, from: pos, outline: o, listed: true}
	if o == nil && (key.wide() || i < len(series)) {
		// Watchers come from different positions. Reading four times as far back keeps the number of
		// passes logarithmic, even if each watcher is further behind than the last.
		win.from = min(pos, max(pos-min(3*(frontier-pos), back), floor-1, c.lookBack, 1))
	}
	if !key.wide() {
		win.needed, win.spare = pos, spareFor(series[i:])
	}
	if i > 0 {
		win.from = max(win.from, series[i-1].to)
	}
	if win.to = min(frontier, end); i < len(series) {
		win.to = min(win.to, series[i].from)
	}
	if s.windows == nil {
		s.windows = map[seriesKey][]*window{}
	}
	s.windows[key] = slices.Insert(series, i, win)
	return win, nil
}

// spareFor returns the size of the history that a watcher may read on behalf of others, given the windows that it will
// need next. Otherwise it could read all of a bulk load that precedes the positions of all watchers.
func spareFor(next []*window) (bytes int64) {
	for _, win := range next {
		if win.content != nil {
			bytes += win.content.bytes
		}
	}
	return spareMin + spareFactor*bytes
}

// worthWide reports whether a watcher should read a wide window: only other spans have needed history, and there is
// enough credit.
func (s *sharing) worthWide(own seriesKey) bool {
	twin := own
	twin.previous = !own.previous
	return s.windows[own] == nil && s.windows[twin] == nil && len(s.windows) > 0 &&
		s.credit.Load() >= max(s.needed, int64(wideCredit.Get()))
}

// endWindow ends the read of a window, and returns the watchers that waited for it. If x is not nil, it is cached,
// and the cache takes over its bytes, which the caller has borrowed.
func (h *Hub) endWindow(win *window, x *content) (waiters []*catchUp) {
	hs := &h.history
	hs.mu.Lock()
	defer hs.mu.Unlock()
	waiters, win.waiters = win.waiters, nil
	switch {
	case x == nil:
		h.dropLocked(win)
	case !win.listed:
		h.repay(x.bytes)
	default:
		win.to, win.content, win.used = x.to, x, time.Now()
		win.place = hs.lru.PushBack(win)
		hs.cached += x.bytes
		x.large.Hold()
		// The rest of the memory is for reads in flight, and for windows that clients have yet to finish.
		for hs.cached > min(historyBytesMin, h.cfg.Memory.Most(budget.CatchUps)/2) && h.evictFinishedLocked() {
		}
	}
	return waiters
}

// chargeWide pays for a wide read. After one that was abandoned, the next has to wait for much more credit.
func (h *Hub) chargeWide(m *fanIn, bytes int64, abandoned bool) {
	h.history.mu.Lock()
	defer h.history.mu.Unlock()
	if s := &m.sharing; abandoned {
		s.needed = 4 * s.credit.Load()
	} else {
		s.credit.Add(-bytes)
	}
}

// dropLocked removes a window from the cache. A read that is under way still serves its waiters.
func (h *Hub) dropLocked(win *window) {
	if !win.listed {
		return
	}
	win.listed = false
	all := win.m.sharing.windows
	i := after(all[win.series], win.from)
	if all[win.series] = slices.Delete(all[win.series], i, i+1); len(all[win.series]) == 0 {
		delete(all, win.series)
	}
	if x := win.content; x != nil {
		h.history.lru.Remove(win.place)
		h.history.cached -= x.bytes
		win.content, win.place = nil, nil
		x.large.Release()
		h.repay(x.bytes)
	}
}

// evict drops the least recently used window, and reports whether there was one. Windows that slow clients have yet to
// finish go last, and only if they were last used at or before a time.
func (h *Hub) evict(before time.Time) bool {
	h.history.mu.Lock()
	defer h.history.mu.Unlock()
	if h.evictFinishedLocked() {
		return true
	}
	oldest := h.history.lru.Front()
	if oldest == nil || oldest.Value.(*window).used.After(before) {
		return false
	}
	h.dropLocked(oldest.Value.(*window))
	return true
}

func (h *Hub) evictFinishedLocked() bool {
	for e := h.history.lru.Front(); e != nil; e = e.Next() {
		if win := e.Value.(*window); win.readers.Load() == 0 {
			h.dropLocked(win)
			return true
		}
	}
	return false
}

// evictLarge drops the windows that consist of a large revision.
func (h *Hub) evictLarge() {
	h.history.mu.Lock()
	defer h.history.mu.Unlock()
	for e := h.history.lru.Front(); e != nil; {
		win := e.Value.(*window)
		if e = e.Next(); win.content.large != nil {
			h.dropLocked(win)
		}
	}
}

// expireWindows drops the windows that were last used at or before a time. Unless force is set, it spares those that
// clients have yet to finish. A large revision is never spared, because others wait for its memory.
func (h *Hub) expireWindows(before time.Time, force bool) {
	h.history.mu.Lock()
	defer h.history.mu.Unlock()
	for e := h.history.lru.Front(); e != nil; {
		win := e.Value.(*window)
		e = e.Next()
		if win.used.After(before) {
			return
		}
		if unfinished := win.readers.Load() > 0 && win.content.large == nil; unfinished && !force {
			continue
		}
		h.dropLocked(win)
		if s := &win.m.sharing; len(s.windows) == 0 {
			s.windows, s.needed = nil, 0
			s.credit.Store(0)
		}
	}
}

// forgetWindows drops all windows of a fan-in, because its history may have changed.
func (m *fanIn) forgetWindows() {
	m.h.history.mu.Lock()
	defer m.h.history.mu.Unlock()
	for _, series := range m.sharing.windows {
		for _, win := range slices.Clone(series) {
			m.h.dropLocked(win)
		}
	}
}
