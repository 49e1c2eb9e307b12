package watch

import (
	"sort"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/budget"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// A watcher that catches up can become synced only if the fan-in's ring has all events that were released during the
// watcher's last read of history. Under load that is a lot. So while watchers read history, a ring keeps what it evicts
// in a backlog, within the hub's buffers.

const (
	// backlogKept is how long a backlog outlasts a pass and its pause. The client reads the pass's events meanwhile.
	backlogKept = 5 * time.Second
	// moveKept is how long a new fan-in keeps a backlog for the watchers that move to it.
	moveKept = 3 * time.Second
	// reachMax limits, in revisions, how far behind a watcher may be and still count as almost caught up; see
	// withinReach.
	reachMax = 1 << 16
)

// The bounds of a ring without its backlog.
var ringEvents = threshold.New("watch.ringEvents", 256, 4)

const ringBytes = 32 << 10

// ring has the events that a fan-in released last. A watcher that catches up takes its final events from here, without
// reading from storage. The fan-in's mu guards it.
type ring struct {
	low     ids.Revision // every event above it, up to the frontier, is in events
	events  []*released
	bytes   int64
	backlog backlog
}

// backlog has the events before those of the ring. It does not keep their released form, which is larger and holds
// on to previous versions that streams have fetched.
type backlog struct {
	h      *Hub
	buffer *budget.Buffer
	low    ids.Revision // every event above it, up to the frontier, is here or in the ring
	events []*Event
	bytes  int64
	passes int // running and recent reads of history; without any, the backlog is empty
}

// backlogTotals are the totals over the backlogs of all fan-ins.
type backlogTotals struct {
	bytes  atomic.Int64
	active atomic.Int64 // number of backlogs in use
}

func (r *ring) add(e *released) {
	r.events = append(r.events, e)
	r.bytes += size(e.ev)
	drop := 0
	for ; len(r.events)-drop > ringEvents.Get() || r.bytes > ringBytes && drop < len(r.events); drop++ {
		old := r.events[drop]
		r.low, r.bytes = old.ev.Rev, r.bytes-size(old.ev)
		r.backlog.add(old.ev)
		r.events[drop] = nil
	}
	r.events = r.events[drop:]
}

func (r *ring) reset(low ids.Revision) {
	r.low, r.events, r.bytes = low, nil, 0
	r.backlog.reset(low)
}

// above calls f in order for the events above a revision, until f returns false. The revision must not be below the
// backlog's low. e is nil for events of the backlog.
func (r *ring) above(pos ids.Revision, f func(ev *Event, e *released) bool) {
	older := r.backlog.events
	for _, ev := range older[sort.Search(len(older), func(i int) bool { return older[i].Rev > pos }):] {
		if !f(ev, nil) {
			return
		}
	}
	for _, e := range r.events[sort.Search(len(r.events), func(i int) bool { return r.events[i].ev.Rev > pos }):] {
		if !f(e.ev, e) {
			return
		}
	}
}

// add appends an event, and evicts the oldest ones until it fits.
func (b *backlog) add(ev *Event) {
	n := size(ev)
	for b.passes == 0 || b.bytes+n > b.h.backlogShare() || !b.h.backlogsFit(n) {
		if len(b.events) == 0 {
			b.low = ev.Rev
			return
		}
		oldest := b.events[0]
		b.events[0] = nil
		b.events, b.low = b.events[1:], oldest.Rev
		b.count(-size(oldest))
	}
	b.events = append(b.events, ev)
	b.count(n)
}

func (b *backlog) reset(low ids.Revision) {
	b.low, b.events = low, nil
	b.count(-b.bytes)
}

func (b *backlog) count(n int64) {
	if n != 0 {
		b.bytes += n
		b.h.backlogs.bytes.Add(n)
		b.buffer.Count(n)
	}
}

func (m *fanIn) evictBacklog() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.ring.backlog.reset(m.mu.ring.low)
}

// backlogBudget is the limit of all backlogs. It leaves most of the buffers to the watchers that are synced.
func (h *Hub) backlogBudget() int64 { return h.cfg.Buffers.Limit() / 4 }

// backlogShare is the limit of one backlog, so that a watcher that never catches up cannot starve other fan-ins.
func (h *Hub) backlogShare() int64 { return h.backlogBudget() / max(1, h.backlogs.active.Load()) }

func (h *Hub) backlogsFit(n int64) bool {
	return h.backlogs.bytes.Load()+n <= h.backlogBudget() && h.cfg.Buffers.Spare(n)
}

// beginPass makes the ring keep a backlog until endPass.
func (m *fanIn) beginPass() {
	m.mu.Lock()
	defer m.mu.Unlock()
	b := &m.mu.ring.backlog
	if b.passes++; b.passes == 1 {
		m.h.backlogs.active.Add(1)
	}
}

func (m *fanIn) endPass() {
	m.mu.Lock()
	defer m.mu.Unlock()
	r := &m.mu.ring
	if r.backlog.passes--; r.backlog.passes == 0 {
		m.h.backlogs.active.Add(-1)
		r.backlog.reset(r.low)
	}
}

// withinReach reports whether a watcher at pos has almost caught up: it is behind the backlog by no more revisions than
// a full backlog holds. Pausing such a watcher would only let the backlog overflow.
func (m *fanIn) withinReach(pos ids.Revision) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	r := &m.mu.ring
	perByte := float64(m.at()-r.backlog.low) / float64(max(1, r.bytes+r.backlog.bytes))
	return float64(r.backlog.low-pos) <= min(reachMax, perByte*float64(m.h.backlogShare()))
}
