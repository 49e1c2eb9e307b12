package watch

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sort"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/budget"
	"github.com/pontoon-kv/pontoon/internal/invariants"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// catchUp brings a watcher from its position to the frontier of its fan-in. Exactly one holder has
// it at any moment: a task of the hub's catchUps, the list of watchers behind in its stream, or the lists
// joining and parked of the fan-in. The holder owns the watcher's pos.
type catchUp struct {
	w        *watcher
	begun    time.Time
	window   int64 // revisions of the next pass over history
	target   int64 // bytes that the pass should read
	failures int   // in a row
	rest     rest
	since    time.Time // when it fell behind; guarded by the stream's mu
	elastic  elastic
	goal     ids.Revision // the frontier at its first pass; 0: it has made none
}

// rest is what a pass has read and the stream could not take. Its bytes are lent from the hub's budget for
// history.
type rest struct {
	events []*Event    // in order, all above the watcher's position
	ready  []*released // the same in the form that is sent, if several watchers share them
	to     ids.Revision
	header ids.Revision // the least revision for the responses' headers
	lent   int64
	window int64 // of the catch-up, after this pass
}

// The bounds of a window, in revisions. Its size adapts to what the last pass read. A pass may cost as much
// as reading all history of the span, even if it finds little. So the passes of a watcher far behind grow
// until each takes a quarter of the budget.
const (
	windowFirst = 1 << 14
	windowMax   = 1 << 40
)

func (h *Hub) newCatchUp(w *watcher) *catchUp {
	c := &catchUp{w: w, begun: time.Now(), window: windowFirst, target: h.cfg.WindowBytes}
	h.slow.Lock()
	h.slow.catchUps[c] = struct{}{}
	h.slow.Unlock()
	return c
}

// forget drops what was read and not sent.
func (c *catchUp) forget() {
	c.w.st.h.repay(c.rest.lent)
	c.rest = rest{}
}

// done ends the catch-up: the watcher is synced, dead or gone.
func (c *catchUp) done() {
	c.forget()
	h := c.w.st.h
	h.slow.Lock()
	delete(h.slow.catchUps, c)
	h.slow.Unlock()
}

// resume continues catch-ups.
func (h *Hub) resume(cs []*catchUp) {
	for _, c := range cs {
		h.catchUps.submit(c.run)
	}
}

// run makes one step. It first sends the rest of the last pass. It then takes the watcher into the set if the
// ring has what is missing; otherwise it reads one window of history.
func (c *catchUp) run(ctx context.Context) {
	w := c.w
	m := w.st.fanInOf(w)
	if m == nil {
		c.done()
		return
	}
	if c.rest.to > 0 && !c.send() {
		return
	}
	h := m.h
	if rest := time.Until(c.elastic.until); rest > 0 && !m.withinReach(ids.Revision(w.pos.Load())) {
		h.after(rest, func() { h.catchUps.submit(c.run) })
		return
	}
	plan, ok := c.enter(m)
	if !ok {
		return
	}
	if !w.st.hasRoom() {
		w.st.fallBehind(c)
		return
	}
	h.metrics.windows.Inc()
	c.goal = cmp.Or(c.goal, plan.frontier)
	m.beginPass()
	begun := time.Now()
	small, err := c.read(ctx, plan)
	defer h.cfg.Memory.Count(budget.CatchUps, -small)
	if err == nil {
		c.elastic.passed(time.Since(begun), plan.to-plan.from, h.src.Current(), h.processors.Short())
	}
	h.after(max(0, time.Until(c.elastic.until))+backlogKept, m.endPass)
	var compacted *CompactedError
	switch {
	case err == nil:
		c.failures = 0
		if c.send() {
			h.catchUps.submit(c.run)
		}
	case errors.As(err, &compacted):
		w.st.compact(w, max(compacted.Floor, h.src.Floor()))
		c.done()
	default:
		c.failures++
		h.after(backoff(c.failures), func() { h.catchUps.submit(c.run) })
	}
}

// send queues what was read. It returns false if the stream cannot take all of it; the watcher is then
// behind.
func (c *catchUp) send() bool {
	w := c.w
	for r := &c.rest; len(r.events) > 0; {
		n := r.part()
		part := r.ready
		if part == nil {
			part = old(r.events[:n])
		}
		sent := w.st.push(w, part[:n:n], r.header)
		full := sent >= 0
		if full {
			n = sort.Search(n, func(i int) bool { return r.events[i].Rev > sent })
		} else {
			sent = r.events[n-1].Rev
		}
		w.pos.Store(max(w.pos.Load(), int64(sent)))
		if r.events = r.events[n:]; r.ready != nil {
			r.ready = r.ready[n:]
		}
		if full {
			if r.lent == 0 {
				c.forget() // not counted in the budget: it is read again
			}
			w.st.fallBehind(c)
			return false
		}
	}
	w.pos.Store(max(w.pos.Load(), int64(c.rest.to)))
	c.forget()
	return true
}

// part returns how many events, of whole revisions, go into the next response or two.
func (r *rest) part() int {
	bytes := int64(0)
	for i, ev := range r.events {
		if bytes += size(ev); bytes > responseBytes && i > 0 && ev.Rev != r.events[i-1].Rev {
			return i
		}
	}
	return len(r.events)
}

// old converts events of history to the form that is sent.
func old(events []*Event) []*released {
	out := make([]*released, len(events))
	for i, ev := range events {
		out[i] = newReleased(ev)
		out[i].old = true
	}
	return out
}

// plan is what one window reads.
type plan struct {
	from, to ids.Revision
	frontier ids.Revision // for the responses' headers
	ranges   []planRange
	filtered bool // the watcher skips puts or deletions
}

// size is the memory that an event adds to the window. A previous version that is an event of the window counts once.
func (pl *plan) size(ev *Event) int64 {
	if ev.Prev != nil && ev.Prev.Rev > pl.from && !pl.filtered {
		return ownSize(ev)
	}
	return size(ev)
}

type planRange struct {
	desc  *ids.Descriptor
	span  ids.Span // two inputs may be parts of one range
	index uint64
}

// enter takes the watcher into the fan-in's set if possible. If it has to read history first, enter returns
// the window.
func (c *catchUp) enter(m *fanIn) (*plan, bool) {
	w := c.w
	m.mu.Lock()
	defer m.mu.Unlock()
	mu := &m.mu
	p, pos := m.at(), ids.Revision(w.pos.Load())
	switch {
	case mu.ended:
		c.done() // the hub closes: a fan-in with members does not end otherwise
		return nil, false
	case mu.missed.concerns(w):
		m.h.catchUps.submit(func(context.Context) { c.cancelMissed() }) // it takes the hub's mu
		return nil, false
	case !mu.born:
		if w.st.setState(w, joining) {
			mu.joining = keep(mu.joining, c)
		} else {
			c.done()
		}
		return nil, false
	case pos >= p && mu.spillTo > 0:
		if w.st.setState(w, catching) {
			mu.parked = keep(mu.parked, c)
		} else {
			c.done()
		}
		return nil, false
	case c.canJoin(&mu.ring, pos) && mu.spillTo == 0:
		c.syncLocked(m)
		return nil, false
	}
	if !w.st.setState(w, catching) {
		c.done()
		return nil, false
	}
	pl := &plan{from: pos, to: min(p, pos+ids.Revision(c.window)), frontier: p}
	span := w.span()
	for _, l := range m.inputsLocked(span) {
		part := planRange{desc: l.desc, span: l.span.Intersect(span), index: l.delivered}
		pl.ranges = append(pl.ranges, part)
	}
	pl.filtered = w.flags&filters != 0
	if invariants.Enabled {
		invariants.Must(checkPlan(pl, span))
	}
	return pl, true
}

// canJoin reports whether the ring has all that the watcher lacks. The backlog serves only for what was released since
// the watcher's first pass. Scanning more under the fan-in's lock would be costly for watchers of few keys, and
// earlier events may lack their previous versions.
func (c *catchUp) canJoin(r *ring, pos ids.Revision) bool {
	return pos >= r.low || c.goal > 0 && pos >= max(c.goal, r.backlog.low)
}

// keep appends to a list. Before the list would grow, it removes watchers that are gone.
func keep(list []*catchUp, c *catchUp) []*catchUp {
	if len(list) == cap(list) {
		list = slices.DeleteFunc(list, func(c *catchUp) bool {
			if c.w.st.fanInOf(c.w) != nil {
				return false
			}
			c.done()
			return true
		})
	}
	return append(list, c)
}

// syncLocked sends the watcher what the ring has above its position, and takes it into the set. For this
// watcher these events are history, although others may have got them live.
func (c *catchUp) syncLocked(m *fanIn) {
	w := c.w
	events, all := c.missingLocked(m)
	sent := w.st.push(w, events, 0)
	if sent < 0 && !all {
		sent = events[len(events)-1].ev.Rev
	}
	if sent >= 0 {
		w.pos.Store(max(w.pos.Load(), int64(sent)))
		w.st.fallBehind(c)
		return
	}
	if w.st.setState(w, synced) {
		m.mu.set.add(w)
		m.rehomeSoonLocked()
	}
	c.done()
}

// missingLocked returns the watcher's events in the ring. It stops between two revisions when they would fill the
// stream; all is then false.
func (c *catchUp) missingLocked(m *fanIn) (events []*released, all bool) {
	w, floor, bytes := c.w, m.h.src.Floor(), int64(0)
	all = true
	m.mu.ring.above(ids.Revision(w.pos.Load()), func(ev *Event, e *released) bool {
		if !w.covers(ev.Key) || !w.wants(ev) || compacted(ev, floor) {
			return true
		}
		if bytes > m.h.cfg.StreamBytes && ev.Rev != events[len(events)-1].ev.Rev {
			all = false
			return false
		}
		if e == nil || ev.Rev <= floor && !e.old {
			e = newReleased(ev)
			e.old = true
		}
		events, bytes = append(events, e), bytes+size(ev)
		return true
	})
	return events, all
}

// read reads one window of history and adapts the size of the next. If the budget is used up, it reads small
// windows, and reads them again if the stream cannot take them. small is their memory, which the caller gives
// back.
func (c *catchUp) read(ctx context.Context, pl *plan) (small int64, err error) {
	h := c.w.st.h
	// A window that begins below the floor may have more than is left; see compacted.
	if kept := h.recent.find(c.w, pl); kept != nil && pl.from >= h.src.Floor() {
		c.rest = *kept
		c.rest.header, c.window = pl.frontier, c.rest.window
		return 0, nil
	}
	limit := 2 * c.target
	lent := limit
	if !h.borrow(limit) {
		c.target, limit, lent = h.cfg.WindowBytes, 2*h.cfg.WindowBytes, 0
		if small = min(limit, h.cfg.Memory.Most(budget.CatchUps)); !h.cfg.Memory.Try(budget.CatchUps, small) {
			return 0, errNoMemory
		}
	}
	from, to := pl.from, pl.to
	events, bytes, err := c.collect(ctx, pl, limit)
	if err != nil {
		h.repay(lent)
		return small, err
	}
	if lent > 0 {
		h.repay(lent - bytes - 1)
		lent = bytes + 1
	}
	c.rest = rest{events: events, to: pl.to, header: pl.frontier, lent: lent}
	switch {
	case pl.to < to:
		c.window = int64(pl.to - from)
	case bytes < c.target/8:
		c.window = min(8*c.window, windowMax)
	default:
		c.window = int64(min(max(1, float64(c.window)*float64(c.target)/float64(bytes)), windowMax))
	}
	if bytes >= c.target/4 {
		c.target = max(h.cfg.WindowBytes, min(8*c.target, h.cfg.HistoryBytes/4))
	}
	if bytes <= recentBytes {
		c.rest.ready, c.rest.window = old(events), c.window
		h.recent.add(c.w, from, to, c.rest)
	}
	return small, nil
}

// compacted reports whether a compaction has removed an event, although the history of its revision is still
// there: of each key, the floor has only the last version. A watcher that is still below the floor was promised all events.
func compacted(ev *Event, floor ids.Revision) bool { return ev.Replaced && ev.Rev == floor }

// The bounds of recent, in windows and in bytes of a window.
const (
	recentWindows = 16
	recentBytes   = 64 << 10
)

// recent has the last small windows that were read. When many clients come back at once, most of them need
// the same ones. History does not change, except as described in missed.go.
type recent struct {
	sync.Mutex
	windows [recentWindows]recentWindow
	next    int
}

type recentWindow struct {
	key, end string
	flags    uint8
	from, to ids.Revision
	rest     rest
}

const (
	filters     = noPut | noDelete
	windowFlags = filters | prevKV // the flags that change what a window holds
)

func (r *recent) find(w *watcher, pl *plan) *rest {
	r.Lock()
	defer r.Unlock()
	for i := range r.windows {
		k := &r.windows[i]
		if k.to == pl.to && k.from == pl.from && k.flags == w.flags&windowFlags && k.key == w.key && k.end == w.end {
			found := k.rest
			return &found
		}
	}
	return nil
}

func (r *recent) forget() {
	r.Lock()
	defer r.Unlock()
	clear(r.windows[:])
}

func (r *recent) add(w *watcher, from, to ids.Revision, what rest) {
	what.lent = 0
	r.Lock()
	r.windows[r.next] = recentWindow{key: w.key, end: w.end, flags: w.flags & windowFlags, from: from, to: to, rest: what}
	r.next = (r.next + 1) % recentWindows
	r.Unlock()
}
