package history

import (
	"bytes"
	"container/list"
	"slices"
	"sort"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/allowance"
	"github.com/pontoon-kv/pontoon/watch/internal/event"
)

const (
	// WindowKept is how long an unused window stays in the cache. One that a watcher is within stays until memory is short.
	WindowKept = 5 * time.Second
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

// Set is a fan-in's part of the cache.
type Set struct {
	cache   *Cache
	windows map[seriesKey][]*Window // disjoint, in revision order
	credit  atomic.Int64            // bytes that wide reads may still cost
	needed  int64                   // the credit at which a wide read is tried again
}

// NewSet returns an empty set. It needs no closing: its windows expire.
func (c *Cache) NewSet() *Set { return &Set{cache: c} }

// seriesKey says what a series of windows contains. The key of wide windows is empty.
type seriesKey struct {
	key, end string
	previous bool // events carry their previous versions
	noDelete bool // deletions are left out, so that a large one does not affect watchers that filter them
	outlines bool // the windows are outlines of the series without this flag; see outline.go
}

func (k seriesKey) wide() bool { return k.key == "" }

// Window is the history of a span in (from, to].
type Window struct {
	set      *Set
	series   seriesKey
	from, to ids.Revision
	// Its reader needs only the events above needed. The read is abandoned if the others exceed spare bytes.
	needed  ids.Revision
	spare   int64
	readers atomic.Int32 // number of watchers that have got only a part of it; such a window is evicted last
	outline *outline     // lists its keys; nil until the history has been outlined

	listed  bool
	waiters []*Cursor     // those that wait while it is being read
	content *Content      // nil while it is being read, and after eviction
	place   *list.Element // in Cache.lru
	used    time.Time
}

// Content is the result of a pass. It is never modified.
type Content struct {
	to     ids.Revision
	events []*event.Event    // in the order in which they are sent
	forms  []*event.Released // the wire forms of events, unless the window is wide
	byKey  []int32           // if it is wide: the indexes of events, ordered by key
	large  *allowance.Shared // the memory of events if they exceed a window; bytes then excludes it
	bytes  int64

	outline *outline // instead of events, in a series of outlines
}

func newContent(pl *plan, events []*event.Event, size int64, large *allowance.Shared) *Content {
	x := &Content{to: pl.to, events: events, bytes: size + windowOverhead + int64(len(pl.series.key)+len(pl.series.end))}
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

// Each calls f in order for the watcher's events above a position, until f returns false. e may be nil.
func (x *Content) Each(c *Cursor, pos ids.Revision, f func(ev *event.Event, e *event.Released) bool) {
	first := sort.Search(len(x.events), func(i int) bool { return x.events[i].Rev > pos })
	if x.byKey == nil {
		for i := first; i < len(x.events) && f(x.events[i], x.forms[i]); i++ {
		}
		return
	}
	var own []int32
	at := sort.Search(len(x.byKey), func(i int) bool { return string(x.events[x.byKey[i]].Key) >= c.own.key })
	for ; at < len(x.byKey) && c.covers(x.events[x.byKey[at]].Key); at++ {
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

// Wide reports whether the window covers its whole fan-in, instead of the span of its reader.
func (win *Window) Wide() bool { return win.series.wide() }

// From returns the revision above which the window begins.
func (win *Window) From() ids.Revision { return win.from }

// To returns the revision up to which the content is complete.
func (x *Content) To() ids.Revision { return x.to }

// after returns the index of the first window that ends above a position.
func after(series []*Window, pos ids.Revision) int {
	return sort.Search(len(series), func(i int) bool { return series[i].to > pos })
}

// lookUpLocked returns a window for a watcher that contains the revision after pos, or nil.
func (s *Set) lookUpLocked(c *Cursor, pos ids.Revision) *Window {
	own, wide := c.series()
	s.outlineLocked(own, pos) // stays cached while a slow client takes the window before its next one
	for _, key := range [...]seriesKey{own, wide} {
		series := s.windows[key]
		if i := after(series, pos); i < len(series) && series[i].from <= pos {
			if win := series[i]; win.content != nil {
				win.used = time.Now()
				s.cache.lru.MoveToBack(win.place)
			}
			return series[i]
		}
	}
	return nil
}

// Cached is Find for any position, but neither waits nor reads. The content is nil if it is not cached.
func (s *Set) Cached(c *Cursor, pos ids.Revision) (*Window, *Content) {
	s.cache.mu.Lock()
	defer s.cache.mu.Unlock()
	if win := s.lookUpLocked(c, pos); win != nil {
		return win, win.content
	}
	return nil, nil
}

// Find returns the window that contains a watcher's position, and its content. If another watcher is reading
// it, the window takes over the cursor, and both results are nil. If only the content is nil, the window is new and
// the caller has to read it.
func (s *Set) Find(c *Cursor, pos, frontier, floor ids.Revision) (*Window, *Content) {
	own, wide := c.series()
	s.cache.mu.Lock()
	defer s.cache.mu.Unlock()
	switch win := s.lookUpLocked(c, pos); {
	case win == nil:
	case win.content == nil:
		win.waiters = append(win.waiters, c)
		return nil, nil
	default:
		return win, win.content
	}
	key, back := own, ids.Revision(lookBackMax.Get())
	o, end := s.outlineLocked(own, pos)
	if o == nil && s.worthWide(own) {
		key, back, end = wide, windowMax, frontier
	}
	series := s.windows[key]
	i := after(series, pos)
	win := &Window{set: s, series: key, from: pos, outline: o, listed: true}
	hasLater := i < len(series) // another watcher is ahead of this one
	shared := key.wide() || hasLater
	if o == nil && shared {
		// Watchers come from different positions. Reading four times as far back keeps the number of
		// passes logarithmic, even if each watcher is further behind than the last.
		distance := min(3*(frontier-pos), back)
		earliest := max(floor-1, c.lookBack, 1)
		win.from = min(pos, max(pos-distance, earliest))
	}
	if !key.wide() {
		win.needed, win.spare = pos, spareFor(series[i:])
	}
	if i > 0 {
		win.from = max(win.from, series[i-1].to)
	}
	win.to = min(frontier, end)
	if hasLater {
		win.to = min(win.to, series[i].from)
	}
	if s.windows == nil {
		s.windows = map[seriesKey][]*Window{}
	}
	s.windows[key] = slices.Insert(series, i, win)
	return win, nil
}

// spareFor returns the size of the history that a watcher may read on behalf of others, given the windows that it will
// need next. Otherwise it could read all of a bulk load that precedes the positions of all watchers.
func spareFor(next []*Window) (bytes int64) {
	for _, win := range next {
		if win.content != nil {
			bytes += win.content.bytes
		}
	}
	return spareMin + spareFactor*bytes
}

// worthWide reports whether a watcher should read a wide window: only other spans have needed history, and there is
// enough credit.
func (s *Set) worthWide(own seriesKey) bool {
	twin := own
	twin.previous = !own.previous
	spanIsNew := s.windows[own] == nil && s.windows[twin] == nil
	onlyOthers := spanIsNew && len(s.windows) > 0
	price := max(s.needed, int64(wideCredit.Get()))
	return onlyOthers && s.credit.Load() >= price
}

// endWindow ends the read of a window, and returns the watchers that waited for it. If x is not nil, it is cached,
// and the cache takes over its bytes, which the caller has borrowed.
func (c *Cache) endWindow(win *Window, x *Content) (waiters []*Cursor) {
	c.mu.Lock()
	defer c.mu.Unlock()
	waiters, win.waiters = win.waiters, nil
	switch {
	case x == nil:
		c.dropLocked(win)
	case !win.listed:
		c.repay(x.bytes)
	default:
		win.to = x.to
		win.content = x
		win.used = time.Now()
		win.place = c.lru.PushBack(win)
		c.cached += x.bytes
		x.large.Hold()
		// The rest of the memory is for reads in flight, and for windows that clients have yet to finish.
		for c.cached > min(historyBytesMin, c.cfg.Memory.Most(budget.CatchUps)/2) && c.evictFinishedLocked() {
		}
	}
	return waiters
}

// chargeWide pays for a wide read. After one that was abandoned, the next has to wait for much more credit.
func (s *Set) chargeWide(bytes int64, abandoned bool) {
	s.cache.mu.Lock()
	defer s.cache.mu.Unlock()
	if abandoned {
		s.needed = 4 * s.credit.Load()
	} else {
		s.credit.Add(-bytes)
	}
}

// Forget drops all windows, because the history may have changed.
func (s *Set) Forget() {
	s.cache.mu.Lock()
	defer s.cache.mu.Unlock()
	for _, series := range s.windows {
		for _, win := range slices.Clone(series) {
			s.cache.dropLocked(win)
		}
	}
}
