package storage

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestDeletedDataIsFreed deletes large values that are stored in tables, as after a Raft snapshot. Their deletions are
// too small for Pebble to compact them.
func TestDeletedDataIsFreed(t *testing.T) {
	longtest.Skip(t)
	if testing.Short() {
		t.Skip("compacts 400 MiB, which is slow under the race detector")
	}
	// With less data there is only one level, which every flush is compacted into.
	const keys, size = 1000, 96 << 10
	filled := vfs.NewMem()
	e := must(Open(Config{Dir: "data", FS: filled}))
	writeKeys(t, e, 0, keys, 1, incompressible(size))
	check(t, compactAll(e))
	check(t, e.Close())

	const smallMemTable, largeMemTable = 8 << 20, 128 << 20
	for name, c := range map[string]struct {
		memTable      uint64
		restart, busy bool
	}{
		"small memtable": {memTable: smallMemTable},
		"restarted":      {memTable: smallMemTable, restart: true},
		"large memtable": {memTable: largeMemTable},
		"busy":           {memTable: largeMemTable, busy: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cfg := Config{Dir: "data", FS: vfs.NewMem(), MemTableBytes: c.memTable}
				must(vfs.Clone(filled, cfg.FS, "data", "data"))
				e := must(Open(cfg))
				defer func() { check(t, e.Close()) }()
				time.Sleep(time.Minute) // past the check at startup
				for i := 0; i < keys; i += 10 {
					writeKeys(t, e, i, i+9, 2, nil)
				}
				must(e.GC(t.Context(), ids.UserSpace, 0, 3))
				if c.restart { // which flushes the WAL
					check(t, e.Close())
					e = must(Open(cfg))
				}
				for i := 0; i < 60 && c.busy; i++ {
					check(t, e.SetNodeValue("load", make([]byte, 1<<20)))
					time.Sleep(time.Second)
				}
				if !c.busy {
					time.Sleep(time.Minute)
				}
				const live = keys / 10 * size
				// Pebble may compact some deletions by itself, depending on the layout of its tables, so the exact size
				// varies. Spans that are mostly deleted are freed whatever the allowance is.
				limit := live*5/4 + c.memTable/2
				if got := must(e.SpanBytes(ids.UserSpace)); got < live || got > limit {
					t.Errorf("%d KiB in tables, want %d to %d\n%s", got>>10, live>>10, limit>>10, e.Levels())
				}
			})
		})
	}
}

// TestErasedRangeFreesSpace: an idle engine frees the space of a removed replica, with point or range tombstones,
// and with values in tables or in blob files.
func TestErasedRangeFreesSpace(t *testing.T) {
	for _, c := range []struct{ keys, size int }{{100, 40 << 10}, {8000, 2 << 10}} {
		inBubble(t, func(t *testing.T, e *Engine) {
			check(t, e.SeparateValues())
			writeKeys(t, e, 0, c.keys, 1, incompressible(c.size))
			check(t, compactAll(e))
			time.Sleep(time.Minute)
			before := e.DataBytes()
			check(t, e.EraseRange(3, 1, ids.Span{Start: ids.UserSpace.Start, End: benchKey(nil, c.keys*9/10)}))
			time.Sleep(10 * time.Second)
			if after := e.DataBytes(); after > before/3 || after < before/11 {
				t.Errorf("%+v: %d KiB before, and %d KiB after a tenth remained", c, before>>10, after>>10)
			}
		})
	}
}

// TestDiskBytesAfterRestart: blob files that were written before Open count, and no longer once they are deleted.
func TestDiskBytesAfterRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 8 << 20
		cfg := Config{Dir: "data", FS: vfs.NewMem(), MemTableBytes: 1 << 20}
		e := must(Open(cfg))
		check(t, e.SeparateValues())
		writeKeys(t, e, 0, 1000, 1, incompressible(size/1000))
		check(t, compactAll(e))
		check(t, e.Close())
		e = must(Open(cfg))
		defer e.Close()
		if got := e.Metrics().DiskBytes; got < size {
			t.Errorf("%d bytes after the restart, want at least %d", got, size)
		}
		check(t, e.EraseRange(3, 1, ids.UserSpace))
		time.Sleep(time.Minute)
		if got := e.Metrics().DiskBytes; got < 0 || got > size/2 {
			t.Errorf("%d bytes without data", got)
		}
	})
}

// TestCollectionsDoNotStallWrites: many ranges finish their collections while the flush for the first is in progress.
func TestCollectionsDoNotStallWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const flushTime = time.Second
		e := openTest(t, errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind == errorfs.OpCreate && isTable(op.Path) {
				time.Sleep(flushTime)
			}
			return nil
		})))
		defer e.Close()
		began := time.Now()
		for rev := ids.Revision(1); rev <= 10; rev++ {
			put(t, e, "k", rev, []byte("v"))
			e.reclaimer.noteDeleted(int64(optionsOf(e).MemTableSize))
			must(e.GC(t.Context(), ids.UserSpace, rev-1, rev))
		}
		if took := time.Since(began); took >= flushTime {
			t.Errorf("writes have waited for %v", took)
		}
		if time.Sleep(time.Minute); e.reclaimer.unflushed.Load() > 0 {
			t.Error("the last deletions were never flushed")
		}
	})
}
