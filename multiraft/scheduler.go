package multiraft

import (
	"sync"
	"time"
)

// These are the events of a group. The first event queues the group. While the group waits or runs, further
// events only set their bits.
const (
	evInbox    uint32 = 1 << iota // messages, completed appends or commands in the inbox
	evTick                        // a heartbeat interval passed
	evSchedule                    // the state machine asks for Process
	evRemove                      // Host.Remove waits

	evAll uint32 = evInbox | evTick | evSchedule | evRemove

	stQueued  uint32 = 1 << 30 // in the queue, or held by a worker
	stRunning uint32 = 1 << 31 // held by a worker
)

// turnsMax bounds the groups that a worker holds at once. The worker runs their turns one at a time. It
// then sends the messages of all of them, grouped by node. Only after that may another worker take the
// groups, so that the messages of a group leave in order.
const turnsMax = 16

// runQueue is the queue of groups that have events.
type runQueue struct {
	mu struct {
		sync.Mutex
		groups []*Group // ring: the oldest at head
		head   int
		count  int
		closed bool
		waits  queueWaits
	}
	ready sync.Cond // mu.count > 0 or mu.closed
}

func (q *runQueue) init() { q.ready.L = &q.mu.Mutex }

func (q *runQueue) push(g *Group) {
	q.mu.Lock()
	if q.mu.count == len(q.mu.groups) {
		q.growLocked()
	}
	q.mu.groups[(q.mu.head+q.mu.count)%len(q.mu.groups)] = g
	q.mu.count++
	q.mu.waits.pushed(g)
	q.mu.Unlock()
	q.ready.Signal()
}

func (q *runQueue) growLocked() {
	grown := make([]*Group, max(64, 2*len(q.mu.groups)))
	n := copy(grown, q.mu.groups[q.mu.head:])
	copy(grown[n:], q.mu.groups[:q.mu.head])
	q.mu.groups, q.mu.head = grown, 0
}

// pop waits for groups and appends a fair share of them to into, at most turnsMax. It returns an empty slice
// when the queue is closed.
func (q *runQueue) pop(into []*Group, workers int) []*Group {
	q.mu.Lock()
	defer q.mu.Unlock()
	for q.mu.count == 0 && !q.mu.closed {
		q.ready.Wait()
	}
	if q.mu.closed {
		return into
	}
	n := min(turnsMax, (q.mu.count+workers-1)/workers)
	for range n {
		into = append(into, q.mu.groups[q.mu.head])
		q.mu.waits.popped(q.mu.groups[q.mu.head])
		q.mu.groups[q.mu.head] = nil
		q.mu.head = (q.mu.head + 1) % len(q.mu.groups)
		q.mu.count--
	}
	return into
}

func (q *runQueue) close() {
	q.mu.Lock()
	q.mu.closed = true
	q.mu.Unlock()
	q.ready.Broadcast()
}

// raise sets an event and queues the group unless it is queued or held.
func (b *inbox) raise(event uint32) {
	if old := b.state.Or(event | stQueued); old&stQueued == 0 {
		b.push()
	}
}

// queued reports whether the group is in the queue or held by a worker.
func (b *inbox) queued() bool { return b.state.Load()&stQueued != 0 }

// begin takes the events of a group that was popped.
func (b *inbox) begin() uint32 { return b.state.Swap(stQueued|stRunning) & evAll }

// release returns the group after its turn. If there are new events, it goes to the end of the queue.
func (b *inbox) release() {
	for {
		old := b.state.Load()
		if old&evAll != 0 {
			if b.state.CompareAndSwap(old, old&^stRunning) {
				b.push()
				return
			}
		} else if b.state.CompareAndSwap(old, 0) {
			return
		}
	}
}

// work is the loop of one worker.
func (h *Host) work(turn *activity) {
	out := newOutbox(h)
	var held []*Group
	for {
		held = h.queue.pop(held[:0], h.cfg.Workers)
		if len(held) == 0 {
			return
		}
		turn.begin(h)
		for _, g := range held {
			took := g.timer.run(func() { g.turn(g.inbox.begin(), out) })
			g.status.Busy += took
		}
		turn.end()
		h.sending.RLock()
		out.flush()
		h.sending.RUnlock()
		for i, g := range held {
			g.inbox.release()
			held[i] = nil
		}
	}
}

// queueSampleEvery keeps the clock off the path of most groups.
const queueSampleEvery = 16

// queueWaits samples how long groups wait in the run queue, one group at a time. The queue's lock guards it.
type queueWaits struct {
	skip    int    // pushes until the next sample
	group   *Group // being timed; nil: none
	since   time.Time
	sum     time.Duration
	samples int
}

func (w *queueWaits) pushed(g *Group) {
	if w.skip--; w.skip < 0 && w.group == nil {
		w.group, w.since, w.skip = g, time.Now(), queueSampleEvery-1
	}
}

func (w *queueWaits) popped(g *Group) {
	if g == w.group {
		w.group, w.sum, w.samples = nil, w.sum+time.Since(w.since), w.samples+1
	}
}

// QueueWait returns the mean time that groups have waited for a worker since the last call, or 0 if there was
// no sample.
func (h *Host) QueueWait() time.Duration {
	h.queue.mu.Lock()
	defer h.queue.mu.Unlock()
	w := &h.queue.mu.waits
	if w.samples == 0 {
		return 0
	}
	mean := w.sum / time.Duration(w.samples)
	w.sum, w.samples = 0, 0
	return max(mean, time.Microsecond)
}
