package watch

import (
	"cmp"
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/event"
	"github.com/pontoon-kv/pontoon/watch/internal/history"
	"github.com/pontoon-kv/pontoon/watch/internal/stream"
)

// catchUp brings a watcher from its position to the frontier of its fan-in. Exactly one holder has
// it at any moment: a task of the hub's catchUps, the list of watchers behind in its stream, the waiters of a
// window, the lists joining and parked of the fan-in, or a mover. The holder owns the watcher's Pos.
type catchUp struct {
	h         *Hub
	w         *watcher
	begun     time.Time
	cursor    history.Cursor
	failures  int // consecutive failed reads
	pause     pause
	goal      ids.Revision // from here on it may read any part of the backlog; 0: not known yet
	starved   time.Time    // since when its next revision has lacked memory; zero: it has not
	filtered  bool         // only the feeds' filters have kept it from being synced
	sparse    bool         // its last scan of the backlog found nothing
	unlocated atomic.Bool  // its ranges are unknown, so it has no fan-in yet
	ended     atomic.Bool
}

func (h *Hub) newCatchUp(w *watcher) *catchUp {
	c := &catchUp{h: h, w: w, begun: time.Now()}
	c.cursor = history.NewCursor(c, history.Selection{
		Key: w.Key, End: w.End, Previous: w.Flags&stream.PrevKV != 0, NoDelete: w.Flags&stream.NoDelete != 0,
	})
	h.slow.Lock()
	h.slow.catchUps[c] = struct{}{}
	h.slow.Unlock()
	return c
}

// catchUpsOf returns the owners of cursors.
func catchUpsOf(cursors []*history.Cursor) []*catchUp {
	all := make([]*catchUp, len(cursors))
	for i, cursor := range cursors {
		all[i] = cursor.Owner.(*catchUp)
	}
	return all
}

// Watcher implements stream.CatchUp.
func (c *catchUp) Watcher() *stream.Watcher { return &c.w.Watcher }

// Forget lets the cache evict the window that the watcher has not finished.
func (c *catchUp) Forget() { c.cursor.Leave() }

// Done ends the catch-up: the watcher is synced, dead or gone.
func (c *catchUp) Done() {
	c.cursor.Close()
	c.ended.Store(true)
	h := c.h
	h.slow.Lock()
	delete(h.slow.catchUps, c)
	h.slow.Unlock()
}

// Schedule continues the catch-up on a worker. The stream must not be locked.
func (c *catchUp) Schedule() { c.h.catchUps.Submit(c.w.fanIn(), c.run) }

// resume continues catch-ups.
func (h *Hub) resume(cs []*catchUp) {
	for _, c := range cs {
		c.Schedule()
	}
}

// run sends cached windows of history to the watcher until the fan-in's ring of recent events has the rest, and then
// adds it to the synced watchers. It stops early if the stream is full, or if a window has to be read first.
func (c *catchUp) run(ctx context.Context) {
	w := c.w
	m := w.fanIn()
	if m == nil {
		c.Done()
		return
	}
	h := m.h
	if rest := time.Until(c.pause.until); rest > 0 && !c.cursor.Stays() {
		h.after(rest, c.Schedule)
		return
	}
	for {
		frontier, ok := c.enter(m)
		if !ok {
			return
		}
		if !w.HasRoom() {
			w.FallBehind(c)
			return
		}
		win, x := m.windows.Find(&c.cursor, ids.Revision(w.Pos.Load()), frontier, h.src.Floor())
		switch {
		case win == nil:
			return
		case x == nil:
			c.read(ctx, m, win)
			return
		case !c.send(m, win, x):
			return
		}
	}
}

// enter adds the watcher to the fan-in's synced watchers if possible. If it needs history first, enter returns the
// frontier and true.
func (c *catchUp) enter(m *fanIn) (ids.Revision, bool) {
	w := c.w
	m.mu.Lock()
	defer m.mu.Unlock()
	mu := &m.mu
	p, pos := m.at(), ids.Revision(w.Pos.Load())
	in := mu.interests[interestOf(w)]
	switch {
	case mu.ended, in == nil:
		c.Done() // the hub is closing, or the watcher has left
		return 0, false
	case mu.missed.concerns(w):
		m.h.catchUps.Submit(m, func(context.Context) { c.cancelMissed() }) // asynchronous, because it takes the hub's mu
		return 0, false
	case !mu.born:
		c.cursor.Credit(m.windows)
		if w.SetState(stream.Joining) {
			mu.joining = keep(mu.joining, c)
			m.rehomeSoonLocked()
		} else {
			c.Done()
		}
		return 0, false
	case pos >= p && mu.spillTo > 0:
		state := stream.Catching
		if pos >= mu.spillTo {
			state = stream.Joining // it needs none of the dropped events, so requests for progress wait for it
		}
		c.parkLocked(m, state)
		return 0, false
	case c.canJoin(m, pos) && mu.spillTo == 0:
		c.syncLocked(m, nil, pos, 0)
		return 0, false
	}
	state := stream.Catching
	if c.filtered = (c.filtered || pos >= mu.ring.low) && !in.completeAbove(pos) && mu.spillTo == 0; c.filtered {
		state = stream.Joining // so requests for progress wait for it
	}
	if in.unconfirmed > 0 || pos >= p {
		if pos < in.since && mu.resolveTo < in.since {
			mu.resolveTo = in.since
			m.h.dirty(m)
		}
		c.cursor.Credit(m.windows)
		c.parkLocked(m, state)
		return 0, false
	}
	if !w.SetState(state) {
		c.Done()
		return 0, false
	}
	c.cursor.Credit(m.windows)
	c.goal = cmp.Or(c.goal, p)
	return p, true
}

func (c *catchUp) parkLocked(m *fanIn, state stream.State) {
	if c.w.SetState(state) {
		m.mu.parked = keep(m.mu.parked, c)
		m.rehomeSoonLocked()
	} else {
		c.Done()
	}
}

// backlogScanMax is how many events of the backlog a watcher scans at a time, under the fan-in's lock.
var backlogScanMax = threshold.New("watch.backlogScanMax", 2048, 8)

// sparseReadersMax is how many readers a backlog may have before those that find nothing in it read history instead. Each
// of them would scan all events, whereas a wide window is indexed by key.
var sparseReadersMax = threshold.New("watch.sparseReadersMax", 1024, 1)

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
	if !near && c.sparse && len(r.backlog.readers) > sparseReadersMax.Get() {
		return false
	}
	reachedGoal := c.goal > 0 && pos >= c.goal
	needsPrevious := c.w.Flags&stream.PrevKV != 0
	return reachedGoal || (near && !needsPrevious)
}

// keep appends to a list. Before the list would grow, it removes watchers that are gone.
func keep(list []*catchUp, c *catchUp) []*catchUp {
	if len(list) == cap(list) {
		list = slices.DeleteFunc(list, func(c *catchUp) bool {
			if c.w.fanIn() != nil {
				return false
			}
			c.Done()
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
		w.Pos.Store(int64(pos))
	}
	events, scanned, all := c.missingLocked(m, head, pos)
	if all {
		// A client that has its last event may request progress before the watcher is marked as synced.
		w.SetState(stream.Joining)
	} else {
		header = 0
	}
	queued := w.Push(events, header)
	full := queued >= 0
	if all && !full {
		if w.SetState(stream.Synced) {
			m.mu.set.add(w)
			m.rehomeSoonLocked()
		}
		backlog.leave(c)
		c.Done()
		return
	}
	if !full {
		queued = scanned
	}
	w.Pos.Store(max(w.Pos.Load(), int64(queued)))
	if w.Pos.Load() >= int64(pos) {
		c.Forget() // it has all of its last window
	}
	c.sparse = len(events) == 0
	backlog.retainFor(c)
	if full {
		w.FallBehind(c)
	} else {
		c.Schedule()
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
		if !w.Covers(ev.Key) || !w.Wants(ev) || w.compacted(ev, floor) {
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
	return ev.Replaced && w.StartsAtFloor(ev, floor)
}
