package watch

import (
	"math"
	"sort"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/event"
)

// A fan-in remembers the events that it has released last, in a short ring. While watchers are behind, it keeps the earlier
// ones too, in a backlog. That is the one buffer for bursts: any number of watchers share it, and each is only a position.
//
//	history ──────────► backlog ──────────────────────► ring ──► frontier
//	                    ▲ low     ▲ a reader     ▲ another
//
// A reader is a watcher that takes its events from the backlog. For readers, the backlog grows as long as the hub's buffers
// have room. An eviction drops its oldest events, and the readers that needed them continue from history.
//
// A watcher that reads history can become synced only if it finds all events that were released meanwhile. So the backlog
// also keeps the newest events during such reads, within a smaller limit, because the watcher may never get there.

const (
	// backlogKept is how long a backlog outlasts a pass and its pause. The client reads the pass's events meanwhile.
	backlogKept = 5 * time.Second
	// moveKept is how long a new fan-in keeps a backlog for the watchers that move to it.
	moveKept = 3 * time.Second
)

// The bounds of a ring without its backlog.
var ringEvents = threshold.New("watch.ringEvents", 256, 4)

const ringBytes = 32 << 10

// ring has the events that a fan-in released last. A watcher that catches up takes its final events from here, without
// reading from storage. The fan-in's mu guards it.
type ring struct {
	low     ids.Revision // every event above it, up to the frontier, is in events
	events  []*event.Released
	bytes   int64
	backlog backlog
}

// backlog has the events before those of the ring.
type backlog struct {
	h      *Hub
	buffer *budget.Buffer
	low    ids.Revision // every event above it, up to the frontier, is here or in the ring
	events []*event.Released
	bytes  int64
	passes int // running and recent reads of history

	readers map[*catchUp]struct{} // may include some that have ended or lost their place, until the next trim
	moves   int                   // how often readers have moved since the last trim
}

func (r *ring) add(e *event.Released) {
	r.events = append(r.events, e)
	r.bytes += event.Size(e.Event)
	drop := 0
	for ; len(r.events)-drop > ringEvents.Get() || r.bytes > ringBytes && drop < len(r.events); drop++ {
		old := r.events[drop]
		r.low, r.bytes = old.Rev, r.bytes-event.Size(old.Event)
		r.backlog.add(old)
		r.events[drop] = nil
	}
	r.events = r.events[drop:]
}

func (r *ring) reset(low ids.Revision) {
	r.low, r.events, r.bytes = low, nil, 0
	r.backlog.reset(low)
}

// above calls f in order for the events above a revision, until f returns false. The revision must not be below the
// backlog's low.
func (r *ring) above(pos ids.Revision, f func(*event.Released) bool) {
	for _, events := range [...][]*event.Released{r.backlog.events, r.events} {
		first := sort.Search(len(events), func(i int) bool { return events[i].Rev > pos })
		for _, e := range events[first:] {
			if !f(e) {
				return
			}
		}
	}
}

// add appends an event if a watcher may need it, and drops the oldest ones until it fits.
func (b *backlog) add(e *event.Released) {
	if b.passes == 0 && len(b.readers) == 0 {
		b.reset(e.Rev)
		return
	}
	b.events = append(b.events, e)
	b.count(event.Size(e.Event), e.Hold())
	for len(b.events) > 0 && b.overflows() {
		b.dropOldest()
	}
}

func (b *backlog) overflows() bool {
	if len(b.readers) > 0 {
		return !b.h.cfg.Buffers.Fits(0)
	}
	return b.bytes > b.h.backlogShare() || !b.h.cfg.Buffers.Spare(0)
}

func (b *backlog) dropOldest() {
	oldest := b.events[0]
	b.events[0] = nil
	b.events = b.events[1:]
	b.low = oldest.Rev
	b.count(-event.Size(oldest.Event), -oldest.Release())
}

func (b *backlog) reset(low ids.Revision) {
	for len(b.events) > 0 {
		b.dropOldest()
	}
	b.events = nil
	b.low = low
}

// count changes the backlog's size. charged is the change of the memory in use, which excludes events that streams hold too.
func (b *backlog) count(bytes, charged int64) {
	b.bytes += bytes
	b.buffer.CountShared(bytes, charged)
}

// retainFor keeps the events above a watcher's position, if the backlog reaches back that far. The caller owns the catch-up.
func (b *backlog) retainFor(c *catchUp) {
	pos := ids.Revision(c.w.Pos.Load())
	if pos < b.low {
		return
	}
	c.goal = pos
	if len(b.readers) == 0 {
		b.readers = map[*catchUp]struct{}{}
		b.buffer.SetParty(c.w.Party())
	}
	b.readers[c] = struct{}{}
	b.moved()
}

// leave removes a reader that has become synced. c need not be one.
func (b *backlog) leave(c *catchUp) {
	if _, reads := b.readers[c]; reads {
		delete(b.readers, c)
		b.moved()
	}
}

// moved trims the backlog after a reader has advanced, but so seldom that a move costs the same for any number of readers.
func (b *backlog) moved() {
	b.moves++
	if b.moves >= len(b.readers) {
		b.trim()
	}
}

// trim drops the events that no watcher needs.
func (b *backlog) trim() {
	b.moves = 0
	slowest := ids.Revision(math.MaxInt64)
	for c := range b.readers {
		switch pos := ids.Revision(c.w.Pos.Load()); {
		case c.ended.Load():
			delete(b.readers, c)
		case pos < b.low:
			delete(b.readers, c)
			b.h.metrics.evictions.Inc()
		default:
			slowest = min(slowest, pos)
		}
	}
	forPasses := int64(0)
	if b.passes > 0 {
		forPasses = b.h.backlogShare()
	}
	for b.bytes > forPasses && b.events[0].Rev <= slowest {
		b.dropOldest()
	}
	if len(b.events) == 0 {
		b.events = nil
	}
}

func (m *fanIn) trimBacklog() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.ring.backlog.trim()
}

// evictBacklog drops no more than it has to, so that the readers that are least behind keep their place.
func (m *fanIn) evictBacklog() {
	m.mu.Lock()
	defer m.mu.Unlock()
	b := &m.mu.ring.backlog
	b.trim()
	for len(b.events) > 0 && m.h.cfg.Buffers.Excess() > 0 {
		b.dropOldest()
	}
	b.trim()
}

// backlogShare is what one backlog keeps for passes. All of them together leave most of the buffers to live events, and a
// watcher that never catches up cannot starve other fan-ins.
func (h *Hub) backlogShare() int64 {
	return h.cfg.Buffers.Limit() / 4 / max(1, h.passBacklogs.Load())
}

// beginPass makes the ring keep a backlog until endPass.
func (m *fanIn) beginPass() {
	m.mu.Lock()
	defer m.mu.Unlock()
	b := &m.mu.ring.backlog
	if b.passes++; b.passes == 1 {
		m.h.passBacklogs.Add(1)
	}
}

func (m *fanIn) endPass() {
	m.mu.Lock()
	defer m.mu.Unlock()
	r := &m.mu.ring
	if r.backlog.passes--; r.backlog.passes == 0 {
		m.h.passBacklogs.Add(-1)
		r.backlog.trim()
	}
}
