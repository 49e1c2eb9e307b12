package storage

import (
	"context"

	"github.com/cockroachdb/pebble/v2"
)

// flushSmallMemTables keeps reads fast after a start. Pebble begins with a tiny memtable, doubles each next one, and flushes
// nothing until they add up to half the configured size. By then, every read searches eight of them, without a filter.
func flushSmallMemTables(ctx context.Context, e *Engine) {
	if e.db.Metrics().MemTable.Size >= optionsOf(e).MemTableSize/2 || e.IO.CompactionsBehind() {
		return
	}
	// Pebble reports a new WAL before it adds the memtable. An empty commit waits for that.
	if e.guard(func() error { return e.db.LogData(nil, pebble.NoSync) }) != nil {
		return
	}
	if m := e.db.Metrics().MemTable; m.Count <= 2 || m.Size >= optionsOf(e).MemTableSize/2 {
		return
	}
	var flushed <-chan struct{}
	if e.guard(func() (err error) { flushed, err = e.db.AsyncFlush(); return err }) != nil {
		return // the next commit reports it
	}
	select { // the flush adds a memtable, which must not cause another
	case <-flushed:
	case <-ctx.Done():
	}
}
