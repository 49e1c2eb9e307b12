package stream

import (
	"cmp"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/watch/internal/event"
)

// A stream's queue is short, so that no response waits long behind another watcher's. A watcher whose events do not fit
// falls behind: it is then only a position, and takes its events from its fan-in's backlog when the client has read more.
//
//	0 ─────────── StreamBytes/2 ─────────── StreamBytes ─────────── 2*StreamBytes
//	   watchers that are behind resume    any watcher adds      only a watcher that has nothing queued adds
//
// Short queues of many stalled clients still add up, so they are charged to the node's buffers and can be evicted. An
// eviction replaces a watcher's queued events by a gap. The sender rewinds the watcher when it gets there, and not
// earlier, because the responses before the gap still have to be sent.

// admitLocked counts an item that is about to be queued, or returns false if there is no room for it. An empty queue
// takes any item, so that every client that reads makes progress.
func (st *Stream) admitLocked(it *item) bool {
	empty := st.mu.bytes == 0
	if st.mu.gaps > 0 || !empty && !st.fitsLocked(it) {
		return false
	}
	// Most items are small and are sent at once. One of them is part of a stream's fixed cost. But only a charged item
	// keeps its fetched previous versions for other watchers.
	if !empty || it.bytes >= int64(budget.SmallResponse.Get()) || it.w.Flags&PrevKV != 0 {
		st.charge(it)
	}
	it.history = it.w.state != Synced
	it.large.Hold()
	st.countLocked(it, 1)
	st.mu.turns++
	it.w.turn = st.mu.turns
	return true
}

// fitsLocked reports whether an item may be added to a queue that is not empty.
func (st *Stream) fitsLocked(it *item) bool {
	cfg := &st.srv.cfg
	withinLimit := st.mu.bytes+it.bytes <= cfg.StreamBytes
	if !withinLimit && !st.hasTurnLocked(it.w) {
		return false
	}
	if it.events[0].Old {
		return cfg.Buffers.Spare(it.unchargedBytes()) // history can wait where it is, so it evicts nothing
	}
	return cfg.Buffers.Fits(it.bytes) || cfg.Buffers.Fits(it.unchargedBytes())
}

// hasTurnLocked reports whether a watcher may add an item although others have filled the queue.
func (st *Stream) hasTurnLocked(w *Watcher) bool {
	return w.queued == 0 && st.mu.bytes/2 < st.srv.cfg.StreamBytes
}

// countLocked adds an item to the size of the queue, or with -1 removes it.
func (st *Stream) countLocked(it *item, sign int32) {
	bytes := int64(sign) * it.bytes
	st.mu.bytes += bytes
	st.srv.buffered.Add(bytes)
	it.w.queued += sign
}

// unchargedBytes returns the size of the item's events that no other queue or backlog has been charged for.
func (it *item) unchargedBytes() (bytes int64) {
	if it.large != nil {
		return it.bytes
	}
	for _, e := range it.events {
		bytes += e.UnchargedBytes()
	}
	return bytes
}

// charge adds an item to the node's buffers.
func (st *Stream) charge(it *item) {
	it.charged = true
	st.buffer.CountShared(it.bytes, it.share((*event.Released).Hold))
}

// discharge takes an item out of the node's buffers, if it is in them.
func (st *Stream) discharge(it *item) {
	if it.charged {
		it.charged = false
		st.buffer.CountShared(-it.bytes, -it.share((*event.Released).Release))
	}
}

// share holds or releases the item's events. It returns the memory that this takes or frees.
func (it *item) share(change func(*event.Released) int64) (bytes int64) {
	if it.large != nil {
		return it.bytes // its events are charged to an allowance
	}
	bytes = itemOverhead + 8*int64(len(it.events))
	for _, e := range it.events {
		bytes += change(e)
	}
	return bytes
}

// releaseLocked undoes admitLocked for an item that was sent or is dropped.
func (st *Stream) releaseLocked(it *item) {
	if it.bytes == 0 {
		return
	}
	st.discharge(it)
	st.countLocked(it, -1)
	it.large.Release()
}

// advance removes the fragments that were sent from the item that is being sent.
func (st *Stream) advance(it *item, rest []*event.Released) {
	st.mu.Lock()
	defer st.mu.Unlock()
	whole := *it
	it.events = rest
	st.charge(it) // first, so that the rest keeps its previous versions
	st.discharge(&whole)
}

// handOff ends the charges for an item whose last response goes to the transport. That response is small, or has its own memory.
func (st *Stream) handOff(it *item) {
	st.mu.Lock()
	defer st.mu.Unlock()
	st.discharge(it)
	it.large.Release()
	it.large = nil
}

// requeue puts the events of the item that is being sent back at the head of the queue, except for the first n. There they
// can be evicted while the client takes the others. The first n must be whole revisions.
func (st *Stream) requeue(it *item, n int) {
	st.mu.Lock()
	defer st.mu.Unlock()
	whole := *it
	// The parts are copies, or each would keep the events of the other alive.
	*it = newItem(whole.w, slices.Clone(whole.events[:n]))
	rest := newItem(whole.w, slices.Clone(whole.events[n:]))
	rest.rev = whole.rev
	for _, part := range []*item{it, &rest} {
		part.merged = whole.merged
		part.history = whole.history
		part.large.Hold()
		st.charge(part)
		st.countLocked(part, 1)
	}
	st.releaseLocked(&whole)
	st.mu.queue = slices.Insert(st.mu.queue, 0, rest)
}

// Evict drops the queued events that are charged to the node's buffers.
func (st *Stream) Evict() {
	st.mu.Lock()
	defer st.mu.Unlock()
	// An idle sender is about to take the first item. Dropping that could keep a tiny budget from ever sending one.
	spareFirst := st.mu.sending.w == nil && st.mu.sending.resp == nil
	var kept []item
	hasGap := map[*Watcher]bool{}
	for i, it := range st.mu.queue {
		if !it.charged || i == 0 && spareFirst {
			kept = append(kept, it)
			continue
		}
		if !hasGap[it.w] {
			hasGap[it.w] = true
			kept = append(kept, item{w: it.w, gap: it.first()})
			st.mu.gaps++
		}
		st.releaseLocked(&it)
	}
	st.mu.queue = kept
	st.srv.cfg.Metrics.Evictions.Add(float64(len(hasGap)))
}

// HasRoom reports whether it is worth reading history for a watcher now.
func (w *Watcher) HasRoom() bool {
	st := w.st
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.drainedLocked() || st.mu.gaps == 0 && st.hasTurnLocked(w) && st.buffersHaveRoom()
}

// drainedLocked reports whether the queue has room for any watcher.
func (st *Stream) drainedLocked() bool {
	if st.mu.gaps > 0 {
		return false
	}
	return st.mu.bytes == 0 || st.mu.bytes <= st.srv.cfg.StreamBytes/2 && st.buffersHaveRoom()
}

func (st *Stream) buffersHaveRoom() bool {
	return st.srv.cfg.Buffers.Spare(int64(event.ResponseBytes.Get()))
}

// resumeLocked returns the watchers that have fallen behind if it is their turn, first those that have waited longest.
// They also get a turn if the queue does not drain, because a live watcher may keep it long indefinitely.
func (st *Stream) resumeLocked() (resume []CatchUp) {
	overdue := st.mu.sentSinceTurn > st.srv.cfg.StreamBytes/2
	if !overdue && !st.drainedLocked() {
		return nil
	}
	resume = st.mu.behind
	st.mu.behind = nil
	st.mu.sentSinceTurn = 0
	waited := func(c CatchUp) uint32 { return st.mu.turns - c.Watcher().turn }
	slices.SortStableFunc(resume, func(a, b CatchUp) int { return cmp.Compare(waited(b), waited(a)) })
	for _, c := range resume {
		if c.Watcher().state == behind {
			c.Watcher().state = Catching
		}
	}
	return resume
}

// noteGrowth counts by how much previous values have made a watcher's response larger than its item. A short queue of
// deletions can grow to gigabytes in that way, so the other watchers get a turn after each full response.
func (st *Stream) noteGrowth(w *Watcher, bytes int64) {
	st.grown += bytes
	if st.grown < int64(event.ResponseBytes.Get()) {
		return
	}
	st.grown = 0
	st.mu.Lock()
	defer st.mu.Unlock()
	yield(st.mu.queue, w.id)
}

// yield moves the items of a watch behind those of others. It keeps the order of each watch's responses, and of the replies
// to requests. Nothing passes progress of the whole stream, in either direction.
func yield(queue []item, watchID int64) {
	var own []item
	others := 0
	for _, it := range queue {
		repliesToWatch := it.w == nil && it.resp.WatchId == watchID
		if it.all || repliesToWatch {
			break
		}
		if it.w != nil && it.w.id == watchID {
			own = append(own, it)
		} else {
			queue[others] = it
			others++
		}
	}
	copy(queue[others:], own)
}
