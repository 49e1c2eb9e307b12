package multiraft

import "time"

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
