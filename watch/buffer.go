package watch

import (
	"slices"

	"github.com/pontoon-kv/pontoon/internal/budget"
)

// A stream's queue grows for as long as the hub's buffers have room (budget.Buffers). An event is charged once, however
// many queues have it. The response that a stream sends, or sends next, is outside of that budget and is never evicted,
// so every client that reads makes progress.
//
// An eviction replaces a watcher's queued events by a gap. The sender rewinds the watcher when it gets there, and
// not earlier, because the responses before the gap still have to be sent.

// admitLocked counts an item that is about to be queued, or returns false if there is no room for it.
func (st *stream) admitLocked(it *item) bool {
	h, total := st.h, st.mu.bytes+it.bytes
	replays := it.w.state == catching
	switch {
	case st.mu.gaps > 0:
		return false
	case st.mu.bytes == 0:
		h.cfg.Memory.Count(budget.Watches, it.bytes)
	case total > h.streamBytesMax || !h.cfg.Buffers.Fits(it.bytes):
		return false
	case replays && (st.mu.history > 0 && st.mu.history+it.bytes > h.cfg.StreamBytes || !h.cfg.Buffers.Spare(it.bytes)):
		return false // history can wait where it is
	default:
		if total > h.cfg.StreamBytes && it.large == nil && !replays { // a window would keep the copies
			it.events = detachAll(it.events)
		}
		it.charged = true
		st.buffer.CountShared(it.bytes, it.share(1))
	}
	st.mu.bytes = total
	if it.history = it.w.state != synced; it.history {
		st.mu.history += it.bytes
	}
	h.buffered.Add(it.bytes)
	it.large.hold()
	return true
}

// share adds the item to the holders of its events, or with -1 removes it. It returns the change of the memory in use.
func (it *item) share(delta int32) (cost int64) {
	if it.large != nil {
		return int64(delta) * it.bytes // its events are charged to an allowance
	}
	cost = itemOverhead + 8*int64(len(it.events))
	for _, e := range it.events {
		if holders := e.holders.Add(delta); holders == max(delta, 0) {
			cost += size(e.ev) + formOverhead
		}
	}
	return int64(delta) * cost
}

// exempt takes an item out of the hub's buffers. It still counts against the node's memory.
func (st *stream) exempt(it *item) {
	if it.charged {
		it.charged = false
		st.buffer.CountShared(-it.bytes, it.share(-1))
		st.h.cfg.Memory.Count(budget.Watches, it.bytes)
	}
}

// releaseLocked undoes admitLocked for an item that was sent or is dropped.
func (st *stream) releaseLocked(it *item) {
	if it.bytes == 0 {
		return
	}
	st.exempt(it)
	st.mu.bytes -= it.bytes
	if it.history {
		st.mu.history -= it.bytes
	}
	st.h.buffered.Add(-it.bytes)
	st.h.cfg.Memory.Count(budget.Watches, -it.bytes)
	it.large.release()
}

// evict drops the queued events that are charged to the hub's buffers.
func (st *stream) evict() {
	st.mu.Lock()
	defer st.mu.Unlock()
	var kept []item
	hasGap := map[*watcher]bool{}
	for _, it := range st.mu.queue {
		if !it.charged {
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
}

// detachAll detaches events for a long queue.
func detachAll(events []*released) []*released {
	out := make([]*released, len(events))
	for i, e := range events {
		out[i] = e.detach()
	}
	return out
}

// detach returns a copy of an event that keeps no more memory alive than it is charged for. The original shares its key
// and value with the rest of a log entry, and keeps the previous version that a faster stream fetches.
func (e *released) detach() *released {
	if e.detached {
		return e
	}
	if c := e.copy.Load(); c != nil {
		return c
	}
	ev := *e.ev
	ev.Key = slices.Clone(ev.Key)
	if len(ev.Value) < responseBytes.Get() { // a larger one is most of its entry
		ev.Value = slices.Clone(ev.Value)
	}
	c := newReleased(&ev)
	c.old, c.detached = e.old, true
	e.copy.Store(c)
	return c
}
