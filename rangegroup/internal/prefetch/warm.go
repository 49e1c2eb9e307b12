package prefetch

import (
	"github.com/pontoon-kv/pontoon/internal/flow/diskread"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

// Warm reads the first keys of some spans into the cache, and then calls done on another goroutine. If the disk is not
// cold, it returns false instead. It is for span deletions: a range deletes one small piece at a time, so the blocks
// are still cached when the worker gets to them.
func (t *Table) Warm(spans []ids.Span, keys int64, done func()) bool {
	if len(spans) == 0 || !t.Disk.Cold() {
		return false
	}
	// The deletion holds locks, so it must not wait behind new requests.
	flow := diskread.Flow{Range: t.Range, Class: diskread.Replication}
	return t.Disk.Go(flow, 1, func(int) {
		view := t.Engine.View()
		defer view.Close()
		step := func([]byte) bool { keys--; return keys >= 0 }
		for i := 0; i < len(spans) && keys >= 0; i++ {
			// The worker repeats the scan, and handles its error.
			_ = view.ScanMetered(spans[i], latest, storage.ScanOptions{KeysOnly: true}, step,
				func(key []byte, _ *storage.Version) bool { return step(key) })
		}
	}, done)
}
