package storage

import (
	"context"
	"sync/atomic"
)

const (
	// bytesPerSearch is roughly how many bytes of a memtable can be flushed and compacted in the time that it takes to
	// search one. A search misses the CPU cache at most levels of the skip list, and half of the bytes are still unused.
	bytesPerSearch = 512
	// checkEveryReads keeps Pebble's metrics, which are slow to collect, off the path of most reads.
	checkEveryReads = 4096
)

// warmUp keeps reads fast after a start. Pebble begins with a tiny memtable, doubles each next one, and flushes nothing
// until they add up to half the configured size. By then, every read searches eight of them, without a filter.
//
// But every early flush causes a compaction, which costs a write-heavy node more than it saves. So the small memtables
// are flushed only once the extra searches have cost as much as that.
type warmUp struct {
	job
	over     atomic.Bool // the memtables have reached their full size
	reads    atomic.Uint64
	searches uint64 // of extra memtables since the last flush; only the job uses it
}

func (w *warmUp) countRead(e *Engine) {
	if !w.over.Load() && w.reads.Add(1)%checkEveryReads == 0 && e.disk.opened.Load() {
		e.wake(&w.job)
	}
}

func (w *warmUp) flushIfDue(ctx context.Context, e *Engine) {
	m := e.db.Metrics().MemTable
	if m.Size >= optionsOf(e).MemTableSize {
		w.over.Store(true)
		return
	}
	w.searches += checkEveryReads * uint64(max(0, m.Count-2))
	if w.searches*bytesPerSearch < m.Size || e.IO.CompactionsBehind() {
		return
	}
	w.searches = 0
	var flushed <-chan struct{}
	if e.guard(func() (err error) { flushed, err = e.db.AsyncFlush(); return err }) != nil {
		return // the next commit reports it
	}
	select { // the flush adds a memtable, which must not cause another
	case <-flushed:
	case <-ctx.Done():
	}
}
