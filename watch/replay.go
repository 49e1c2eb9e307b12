package watch

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/invariants"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/allowance"
	"github.com/pontoon-kv/pontoon/watch/internal/event"
	"github.com/pontoon-kv/pontoon/watch/internal/history"
	"github.com/pontoon-kv/pontoon/watch/internal/work"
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

// pause limits a replay to a quarter of a CPU while writers need the CPUs, like diskio.Job.Yield, but without holding a
// worker. A replay that would then fall further behind does not pause.
type pause struct {
	current ids.Revision // after the last pass
	until   time.Time
}

// passed sets the pause after a pass that advanced by moved revisions. short means that CPUs are short.
func (p *pause) passed(took time.Duration, moved, current ids.Revision, short bool) {
	written := current - p.current
	p.current = current
	if short && written > 0 && moved > 4*written {
		p.until = time.Now().Add(min(3*took, time.Second)) // well within history.WindowKept
	}
}

// read reads a new window, and sends it to this watcher and to those that have come to wait for it.
func (c *catchUp) read(ctx context.Context, m *fanIn, win *history.Window) {
	h := m.h
	c.Forget()
	span := m.span
	if !win.Wide() {
		span = c.w.Span()
	}
	pass := win.NewPass(&c.cursor, ids.Revision(c.w.Pos.Load()), m.rangeReads(span))
	if pass == nil {
		c.failed(m, win, history.ErrNoMemory)
		return
	}
	defer pass.Close()
	h.metrics.windows.Inc()
	m.beginPass()
	begun := time.Now()
	revisions, err := pass.Read(ctx)
	if err == nil {
		c.pause.passed(time.Since(begun), revisions, h.src.Current(), h.processors.Short())
	}
	h.after(max(0, time.Until(c.pause.until))+backlogKept, m.endPass)
	if err != nil {
		c.failed(m, win, err)
		return
	}
	shared := c.pause
	x, cursors := pass.Publish()
	for _, o := range catchUpsOf(cursors) {
		o.failures = 0
		o.starved = time.Time{}
		o.pause = shared
		if o.send(m, win, x) {
			o.Schedule()
		}
	}
}

// rangeReads returns the reads that cover a span, as of what the fan-in's feeds have delivered.
func (m *fanIn) rangeReads(span ids.Span) (reads []RangeRead) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, l := range m.inputsLocked(span) {
		reads = append(reads, RangeRead{Range: l.desc, Span: l.span.Intersect(span), Index: l.delivered})
	}
	if invariants.Enabled {
		invariants.Must(checkReads(reads, span))
	}
	return reads
}

// failed ends a window that could not be read. Its watchers try again, except those whose history is gone.
func (c *catchUp) failed(m *fanIn, win *history.Window, err error) {
	h := m.h
	cursors, atOnce := win.Fail(&c.cursor, err, m.isForeign())
	again := catchUpsOf(cursors)
	if atOnce {
		h.resume(again)
		return
	}
	var compacted *CompactedError
	gone, failures := errors.As(err, &compacted), c.failures+1
	again = slices.DeleteFunc(again, func(o *catchUp) bool {
		o.failures = failures
		if large, ok := errors.AsType[*history.RevisionError](err); ok {
			return o.giveUp(large)
		}
		if !gone {
			return false
		}
		o.cursor.LimitLookBack(compacted.Floor - 1)
		if pos := ids.Revision(o.w.Pos.Load()); pos > win.From() && pos+1 >= compacted.Floor {
			return false // only the earlier part of the window is gone
		}
		o.w.Compact(max(compacted.Floor, h.src.Floor()))
		o.Done()
		return true
	})
	h.after(work.Backoff.Delay(failures), func() { h.resume(again) })
}

// giveUp cancels the watcher if its next revision is one that got no memory, and waiting does not help.
func (c *catchUp) giveUp(err *history.RevisionError) bool {
	pos := ids.Revision(c.w.Pos.Load())
	c.cursor.LimitLookBack(pos)
	if pos+1 != err.Rev {
		return false
	}
	c.starved = cmp.Or(c.starved, time.Now())
	if errors.Is(err.Cause, allowance.ErrBusy) && time.Since(c.starved) < allowance.Wait {
		return false
	}
	c.w.CancelTooLarge(err.Rev, err.Cause)
	c.Done()
	return true
}

// send queues the watcher's events of a window and of the cached ones that follow it, and makes the watcher synced if
// the fan-in's ring of recent events has the rest. It returns true if the watcher needs another window, and false if it
// is synced or its stream is full.
func (c *catchUp) send(m *fanIn, win *history.Window, x *history.Content) (more bool) {
	r := replay{w: c.w, m: m, at: ids.Revision(c.w.Pos.Load())}
	c.Forget()
	for next := win; x != nil; next, x = m.windows.Cached(&c.cursor, r.at) {
		win = next
		c.cursor.KeepOutline(win, r.at)
		if !r.add(&c.cursor, x) {
			c.cursor.Stay(win)
			c.w.FallBehind(c)
			return false
		}
	}
	c.cursor.Stay(win) // until the stream has taken the rest of it
	if c.join(&r) {
		return false
	}
	if !r.flush(r.at) {
		c.w.FallBehind(c)
		return false
	}
	c.Forget()
	c.w.Pos.Store(int64(r.at))
	c.cursor.KeepOutline(win, r.at)
	return true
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
func (r *replay) add(cursor *history.Cursor, x *history.Content) bool {
	w, floor, room := r.w, r.m.h.src.Floor(), true
	x.Each(cursor, r.at, func(ev *Event, e *event.Released) bool {
		if !w.Wants(ev) || w.compacted(ev, floor) {
			return true
		}
		if len(r.part) > 0 && r.bytes+event.Size(ev) > int64(event.ResponseBytes.Get()) && ev.Rev != r.part[len(r.part)-1].Rev {
			room = r.flush(0)
		}
		if e == nil {
			e = event.NewOld(ev)
		}
		r.m.h.src.NoteEvent(ev)
		r.part, r.bytes = append(r.part, e), r.bytes+event.Size(ev)
		return room
	})
	r.at = max(r.at, x.To())
	return room
}

// flush queues the events so far, which are all that the watcher lacks up to complete. It returns false if the stream
// could not take all of them.
func (r *replay) flush(complete ids.Revision) bool {
	if len(r.part) == 0 {
		return true
	}
	sent := r.w.Push(r.part, complete)
	all := sent < 0
	if all {
		sent = r.part[len(r.part)-1].Rev
	}
	r.w.Pos.Store(max(r.w.Pos.Load(), int64(sent)))
	r.part, r.bytes = nil, 0
	return all
}
