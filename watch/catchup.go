package watch

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/budget"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/allowance"
	"github.com/pontoon-kv/pontoon/watch/internal/event"
	"github.com/pontoon-kv/pontoon/watch/internal/work"
)

// catchUp brings a watcher from its position to the frontier of its fan-in. Exactly one holder has
// it at any moment: a task of the hub's catchUps, the list of watchers behind in its stream, the waiters of a
// window, the lists joining and parked of the fan-in, or a mover. The holder owns the watcher's pos.
type catchUp struct {
	w         *watcher
	begun     time.Time
	revisions int64   // the size of the next outline, in revisions
	failures  int     // consecutive failed reads
	within    *window // a window that was only partly sent, because the stream was full
	outline   *window // the outline of its next window, which it keeps in the cache
	elastic   elastic
	appetite  appetite
	goal      ids.Revision // from here on it may read any part of the backlog; 0: not known yet
	lookBack  ids.Revision // history up to here is not read on behalf of others: it is compacted, or too dense
	starved   time.Time    // since when its next revision has lacked memory; zero: it has not
	credited  bool         // it has added its share to sharing.credit
	filtered  bool         // only the feeds' filters have kept it from being synced
	unlocated atomic.Bool  // its ranges are unknown, so it has no fan-in yet
	sparse    bool         // its last scan of the backlog found nothing
	ended     atomic.Bool
}

// windowMax is more revisions than any history has.
const windowMax = 1 << 40

func (h *Hub) newCatchUp(w *watcher) *catchUp {
	c := &catchUp{w: w, begun: time.Now(), revisions: windowMax}
	h.slow.Lock()
	h.slow.catchUps[c] = struct{}{}
	h.slow.Unlock()
	return c
}

// forget lets the cache evict the window that the watcher has not finished.
func (c *catchUp) forget() {
	if c.within != nil {
		c.within.readers.Add(-1)
		c.within = nil
	}
}

// keepOutline keeps an outline in the cache if the watcher has not reached its end, and releases the last one. o may be nil.
func (c *catchUp) keepOutline(o *outline) {
	if c.outline != nil {
		c.outline.readers.Add(-1)
		c.outline = nil
	}
	if o != nil && c.w.pos.Load() < int64(o.to) {
		c.outline = o.window
		c.outline.readers.Add(1)
	}
}

// done ends the catch-up: the watcher is synced, dead or gone.
func (c *catchUp) done() {
	c.forget()
	c.keepOutline(nil)
	c.ended.Store(true)
	h := c.w.st.h
	h.slow.Lock()
	delete(h.slow.catchUps, c)
	h.slow.Unlock()
}

// schedule continues the catch-up on a worker. The stream must not be locked.
func (c *catchUp) schedule() { c.w.st.h.catchUps.Submit(c.w.st.fanInOf(c.w), c.run) }

// resume continues catch-ups.
func (h *Hub) resume(cs []*catchUp) {
	for _, c := range cs {
		c.schedule()
	}
}

// run sends cached windows of history to the watcher until the fan-in's ring of recent events has the rest, and then
// adds it to the synced watchers. It stops early if the stream is full, or if a window has to be read first.
func (c *catchUp) run(ctx context.Context) {
	w := c.w
	m := w.st.fanInOf(w)
	if m == nil {
		c.done()
		return
	}
	h := m.h
	if rest := time.Until(c.elastic.until); rest > 0 && c.within == nil && !m.withinReach(ids.Revision(w.pos.Load())) {
		h.after(rest, c.schedule)
		return
	}
	for {
		frontier, ok := c.enter(m)
		if !ok {
			return
		}
		if !w.st.hasRoom(w) {
			w.st.fallBehind(c)
			return
		}
		win, x := h.findWindow(c, m, frontier)
		switch {
		case win == nil:
			return
		case x == nil:
			c.read(ctx, win)
			return
		case !c.send(win, x):
			return
		}
	}
}

// read reads a new window, and sends it to this watcher and to those that have come to wait for it. If the budget is
// used up, the window is small and is not cached.
func (c *catchUp) read(ctx context.Context, win *window) {
	m, h := win.m, win.m.h
	c.forget()
	pl := m.planOf(win, c.w)
	pl.wantedBytes = c.appetite.next(ids.Revision(c.w.pos.Load()), h.cfg.WindowBytes)
	k := h.newCollector(m, pl)
	if k == nil {
		c.failed(win, errNoMemory)
		return
	}
	h.metrics.windows.Inc()
	m.beginPass()
	begun, planned := time.Now(), win.outline
	events, err := k.collect(ctx, win, &c.revisions)
	if win.outline != planned {
		defer win.outline.window.readers.Add(-1) // see cacheOutline
	}
	if err == nil {
		c.elastic.passed(time.Since(begun), pl.to-pl.from, h.src.Current(), h.processors.Short())
	}
	h.after(max(0, time.Until(c.elastic.until))+backlogKept, m.endPass)
	if !k.lent {
		defer h.cfg.Memory.Count(budget.CatchUps, -k.limit)
	}
	if err != nil {
		if k.lent {
			h.repay(k.limit)
		}
		c.failed(win, err)
		return
	}
	x := newContent(pl, events, k.bytes, k.large)
	defer k.large.Release()
	if pl.series.wide() {
		h.chargeWide(m, x.bytes, false)
	}
	var cached *content
	if k.lent {
		h.repay(k.limit - x.bytes)
		cached = x
	}
	win.readers.Add(1)
	defer win.readers.Add(-1)
	pause := c.elastic
	for _, o := range append(h.endWindow(win, cached), c) {
		o.failures = 0
		o.starved = time.Time{}
		o.elastic = pause
		o.appetite = appetite{from: pl.from, to: x.to, bytes: x.bytes, read: time.Now()}
		if o.send(win, x) {
			o.schedule()
		}
	}
}

// failed ends a window that could not be read. Its watchers try again, except those whose history is gone.
func (c *catchUp) failed(win *window, err error) {
	h := win.m.h
	// After a split, a wide read may fail in a range that its watchers do not need.
	if win.series.wide() && (errors.Is(err, errTooWide) || errors.Is(err, errNoMemory) || win.m.isForeign()) {
		h.chargeWide(win.m, 0, true)
		h.resume(append(h.endWindow(win, nil), c))
		return
	}
	if errors.Is(err, errTooDense) {
		again := append(h.endWindow(win, nil), c)
		for _, o := range again {
			o.lookBack = max(o.lookBack, win.needed-(win.needed-win.from)/2)
		}
		h.resume(again)
		return
	}
	if errors.Is(err, errTooLong) { // the history before the watcher's position is not worth an outline
		c.lookBack = win.needed
		h.resume(append(h.endWindow(win, nil), c))
		return
	}
	var compacted *CompactedError
	gone, failures := errors.As(err, &compacted), c.failures+1
	again := slices.DeleteFunc(append(h.endWindow(win, nil), c), func(o *catchUp) bool {
		o.failures = failures
		if large, ok := errors.AsType[*revisionError](err); ok {
			return o.giveUp(large)
		}
		if !gone {
			return false
		}
		o.lookBack = max(o.lookBack, compacted.Floor-1)
		if pos := ids.Revision(o.w.pos.Load()); pos > win.from && pos+1 >= compacted.Floor {
			return false // only the earlier part of the window is gone
		}
		o.w.st.compact(o.w, max(compacted.Floor, h.src.Floor()))
		o.done()
		return true
	})
	h.after(work.Backoff.Delay(failures), func() { h.resume(again) })
}

// giveUp cancels the watcher if its next revision is one that got no memory, and waiting does not help.
func (c *catchUp) giveUp(err *revisionError) bool {
	pos := ids.Revision(c.w.pos.Load())
	if c.lookBack = max(c.lookBack, pos); pos+1 != err.rev {
		return false
	}
	if c.starved = cmp.Or(c.starved, time.Now()); errors.Is(err.error, allowance.ErrBusy) && time.Since(c.starved) < allowance.Wait {
		return false
	}
	c.w.st.cancelTooLarge(c.w, err.rev, err.error)
	c.done()
	return true
}

// enter adds the watcher to the fan-in's synced watchers if possible. If it needs history first, enter returns the
// frontier and true.
func (c *catchUp) enter(m *fanIn) (ids.Revision, bool) {
	w := c.w
	m.mu.Lock()
	defer m.mu.Unlock()
	mu := &m.mu
	p, pos := m.at(), ids.Revision(w.pos.Load())
	in := mu.interests[interestOf(w)]
	switch {
	case mu.ended, in == nil:
		c.done() // the hub is closing, or the watcher has left
		return 0, false
	case mu.missed.concerns(w):
		m.h.catchUps.Submit(m, func(context.Context) { c.cancelMissed() }) // asynchronous, because it takes the hub's mu
		return 0, false
	case !mu.born:
		c.credit(m)
		if w.st.setState(w, joining) {
			mu.joining = keep(mu.joining, c)
			m.rehomeSoonLocked()
		} else {
			c.done()
		}
		return 0, false
	case pos >= p && mu.spillTo > 0:
		state := catching
		if pos >= mu.spillTo {
			state = joining // it needs none of the dropped events, so requests for progress wait for it
		}
		c.parkLocked(m, state)
		return 0, false
	case c.canJoin(m, pos) && mu.spillTo == 0:
		c.syncLocked(m, nil, pos, 0)
		return 0, false
	}
	state := catching
	if c.filtered = (c.filtered || pos >= mu.ring.low) && !in.completeAbove(pos) && mu.spillTo == 0; c.filtered {
		state = joining // so requests for progress wait for it
	}
	if in.unconfirmed > 0 || pos >= p {
		if pos < in.since && mu.resolveTo < in.since {
			mu.resolveTo = in.since
			m.h.dirty(m)
		}
		c.credit(m)
		c.parkLocked(m, state)
		return 0, false
	}
	if !w.st.setState(w, state) {
		c.done()
		return 0, false
	}
	c.credit(m)
	c.goal = cmp.Or(c.goal, p)
	return p, true
}

func (c *catchUp) parkLocked(m *fanIn, state watcherState) {
	if c.w.st.setState(c.w, state) {
		m.mu.parked = keep(m.mu.parked, c)
		m.rehomeSoonLocked()
	} else {
		c.done()
	}
}

// credit adds the watcher's share to the budget for reading wide windows (see window.go), once.
func (c *catchUp) credit(m *fanIn) {
	if !c.credited {
		c.credited = true
		m.sharing.credit.Add(int64(wideCredit.Get()))
	}
}

// backlogScanMax is how many events of the backlog a watcher scans at a time, under the fan-in's lock.
var backlogScanMax = threshold.New("watch.backlogScanMax", 2048, 8)

// sparseReadersMax is how many readers a backlog may have before those that find nothing in it read history instead. Each
// of them would scan all events, whereas a wide window is indexed by key.
const sparseReadersMax = 1024

// canJoin reports whether the watcher can take all that it lacks from the ring and the backlog. The backlog serves for what
// was released since the watcher fell behind or first needed history, and otherwise only for a short distance, because
// earlier events may lack their previous versions.
func (c *catchUp) canJoin(m *fanIn, pos ids.Revision) bool {
	if !m.mu.interests[interestOf(c.w)].completeAbove(pos) {
		return false
	}
	r := &m.mu.ring
	if pos >= r.low || pos < r.backlog.low {
		return pos >= r.low
	}
	older := r.backlog.events
	near := len(older) <= backlogScanMax.Get() || older[len(older)-backlogScanMax.Get()].Rev <= pos
	if !near && c.sparse && len(r.backlog.readers) > sparseReadersMax {
		return false
	}
	return c.goal > 0 && pos >= c.goal || near && c.w.flags&prevKV == 0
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

// syncLocked queues head, the watcher's unsent events up to pos, followed by the ring's events above pos. If that brings the
// watcher to the frontier, it becomes synced. Otherwise it continues later, as a reader of the backlog.
func (c *catchUp) syncLocked(m *fanIn, head []*event.Released, pos, header ids.Revision) {
	w, backlog := c.w, &m.mu.ring.backlog
	if len(head) == 0 {
		w.pos.Store(int64(pos))
	}
	events, scanned, all := c.missingLocked(m, head, pos)
	if all {
		// A client that has its last event may request progress before the watcher is marked as synced.
		w.st.setState(w, joining)
	} else {
		header = 0
	}
	queued := w.st.push(w, events, header)
	full := queued >= 0
	if all && !full {
		if w.st.setState(w, synced) {
			m.mu.set.add(w)
			m.rehomeSoonLocked()
		}
		backlog.leave(c)
		c.done()
		return
	}
	if !full {
		queued = scanned
	}
	w.pos.Store(max(w.pos.Load(), int64(queued)))
	if w.pos.Load() >= int64(pos) {
		c.forget() // it has all of its last window
	}
	c.sparse = len(events) == 0
	backlog.retainFor(c)
	if full {
		w.st.fallBehind(c)
	} else {
		c.schedule()
	}
}

// missingLocked appends the watcher's events above pos to head. It stops between two revisions when they would fill the
// stream, or when it has held the lock long enough. all is then false, and events has everything up to scanned.
func (c *catchUp) missingLocked(
	m *fanIn, head []*event.Released, pos ids.Revision,
) (events []*event.Released, scanned ids.Revision, all bool) {
	w, floor := c.w, m.h.src.Floor()
	steps := backlogScanMax.Get() + len(m.mu.ring.events)
	room := m.h.cfg.StreamBytes
	events, scanned, all = head, pos, true
	m.mu.ring.above(pos, func(e *event.Released) bool {
		ev := e.Event
		if ev.Rev > scanned && (steps <= 0 || room < 0) {
			all = false
			return false
		}
		scanned = ev.Rev
		steps--
		if !w.covers(ev.Key) || !w.wants(ev) || w.compacted(ev, floor) {
			return true
		}
		if ev.Rev <= floor {
			e = event.NewOld(ev) // the watcher may start at the floor, where it gets no previous versions
		}
		events = append(events, e)
		room -= event.Size(ev)
		return true
	})
	return events, scanned, all
}

// compacted reports whether a compaction has removed an event although its revision can still be watched: at the floor,
// only the last version of each key remains.
func (w *watcher) compacted(ev *Event, floor ids.Revision) bool {
	return ev.Replaced && w.startsAtFloor(ev, floor)
}
