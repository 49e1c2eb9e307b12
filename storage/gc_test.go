package storage

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestIdleEnginePurges deletes large values that are stored in tables, as after a Raft snapshot. Their deletions are
// too small for Pebble to compact them.
func TestIdleEnginePurges(t *testing.T) {
	// With less data there is only one level, which every flush is compacted into.
	const keys, size = 1000, 96 << 10
	filled := vfs.NewMem()
	e := must(Open(Config{Dir: "data", FS: filled}))
	writeKeys(t, e, 0, keys, 1, incompressible(size))
	check(t, e.Compact(t.Context()))
	check(t, e.Close())

	for name, c := range map[string]struct {
		deletedOfTen  int
		restart, busy bool
		memTable      uint64
		keptOfTen     int64
	}{
		"idle":           {deletedOfTen: 9, keptOfTen: 1},
		"restarted":      {deletedOfTen: 9, restart: true, keptOfTen: 1},
		"busy at first":  {deletedOfTen: 9, busy: true, keptOfTen: 1},
		"not flushed":    {deletedOfTen: 9, memTable: 128 << 20, keptOfTen: 1},
		"little deleted": {deletedOfTen: 1, keptOfTen: 10},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cfg := Config{Dir: "data", FS: vfs.NewMem(), CacheBytes: 32 << 20, MemTableBytes: max(c.memTable, 8<<20)}
				must(vfs.Clone(filled, cfg.FS, "data", "data"))
				e := must(Open(cfg))
				defer func() { check(t, e.Close()) }()
				expect := func(when string, tenths int64) {
					t.Helper()
					got, want := int64(must(e.SpanBytes(ids.UserSpace))), tenths*keys/10*size
					if got < want*95/100 || got > want*105/100 {
						t.Fatalf("%s: %d KiB in tables, want about %d\n%s", when, got>>10, want>>10, e.Levels())
					}
				}
				time.Sleep(time.Minute) // past the check at startup
				for i := 0; i < keys; i += 10 {
					writeKeys(t, e, i, i+c.deletedOfTen, 2, nil)
				}
				must(e.GC(t.Context(), ids.UserSpace, 0, 3))
				if c.restart {
					check(t, e.Close())
					e = must(Open(cfg))
				}
				if c.busy {
					for range 12 {
						check(t, e.SetNodeValue("load", make([]byte, cfg.MemTableBytes/idleMemTableShare)))
						time.Sleep(idleAfter / 4)
					}
					expect("under load", 10)
				}
				time.Sleep(time.Minute)
				expect("idle", c.keptOfTen)
			})
		})
	}
}
