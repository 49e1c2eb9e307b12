package watch

import (
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/event"
)

// replay queues history for a watcher. It fills responses across the ends of windows, so that a client does not see
// how the history was cached.
type replay struct {
	w     *watcher
	m     *fanIn
	at    ids.Revision      // all events up to this revision are queued, or are in the field part
	part  []*event.Released // the events of the next response, not queued yet
	bytes int64             // the size of part
}

// send queues the watcher's events of a window and of the cached ones that follow it, and makes the watcher synced if
// the fan-in's ring of recent events has the rest. It returns true if the watcher needs another window, and false if it
// is synced or its stream is full.
func (c *catchUp) send(win *window, x *content) (more bool) {
	m := win.m
	r := replay{w: c.w, m: m, at: ids.Revision(c.w.pos.Load())}
	c.forget()
	for next := win; x != nil; next, x = m.h.cachedWindow(m, c.w, r.at) {
		win = next
		c.keepOutline(win.outline)
		if !r.add(x) {
			c.stayWithin(win)
			c.w.st.fallBehind(c)
			return false
		}
	}
	c.stayWithin(win) // until the stream has taken the rest of it
	if c.join(&r) {
		return false
	}
	if !r.flush(r.at) {
		c.w.st.fallBehind(c)
		return false
	}
	c.forget()
	c.w.pos.Store(int64(r.at))
	c.keepOutline(win.outline)
	return true
}

// stayWithin keeps a window in the cache while the watcher waits for its client.
func (c *catchUp) stayWithin(win *window) {
	c.within = win
	win.readers.Add(1)
}

// join ends a replay by sending the ring's recent events. It returns false if the watcher cannot become synced from its
// position, for example because the ring does not reach back that far.
func (c *catchUp) join(r *replay) bool {
	r.m.mu.Lock()
	defer r.m.mu.Unlock()
	mu := &r.m.mu
	if mu.ended || mu.spillTo > 0 || mu.missed.concerns(c.w) || !c.canJoin(r.m, r.at) {
		return false
	}
	c.syncLocked(r.m, r.part, r.at, r.m.at())
	return true
}

// add appends the watcher's events of a window, and queues each full response. It returns false if the stream is full.
func (r *replay) add(x *content) bool {
	w, floor, room := r.w, r.m.h.src.Floor(), true
	x.each(w, r.at, func(ev *Event, e *event.Released) bool {
		if !w.wants(ev) || w.compacted(ev, floor) {
			return true
		}
		if len(r.part) > 0 && r.bytes+event.Size(ev) > int64(event.ResponseBytes.Get()) && ev.Rev != r.part[len(r.part)-1].Rev {
			room = r.flush(0)
		}
		if e == nil {
			e = event.NewOld(ev)
		}
		r.m.h.reports.NoteEvent(ev)
		r.part, r.bytes = append(r.part, e), r.bytes+event.Size(ev)
		return room
	})
	r.at = max(r.at, x.to)
	return room
}

// flush queues the events so far, which are all that the watcher lacks up to complete. It returns false if the stream
// could not take all of them.
func (r *replay) flush(complete ids.Revision) bool {
	if len(r.part) == 0 {
		return true
	}
	sent := r.w.st.push(r.w, r.part, complete)
	all := sent < 0
	if all {
		sent = r.part[len(r.part)-1].Rev
	}
	r.w.pos.Store(max(r.w.pos.Load(), int64(sent)))
	r.part, r.bytes = nil, 0
	return all
}
