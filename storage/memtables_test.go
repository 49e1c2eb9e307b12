package storage

import (
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// A new engine flushes its small memtables early only for the sake of reads, and they still grow to their full size.
func TestSmallMemTablesAreFlushed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg, value := testConfig(vfs.NewMem()), make([]byte, 32<<10)
		cfg.MemTableBytes = 16 << 20
		e := must(Open(cfg))
		defer e.Close()
		var rev ids.Revision
		write := func(bytes int) {
			for range bytes / len(value) {
				rev++
				put(t, e, fmt.Sprint(rev), rev, value)
			}
			synctest.Wait()
		}
		read := func(checks int) {
			v := e.View()
			defer v.Close()
			for range checks {
				for range checkEveryReads {
					if _, _, err := v.Latest(ids.UserKey([]byte("1"))); err != nil {
						t.Fatal(err)
					}
				}
				synctest.Wait()
			}
		}
		write(3 << 20)
		if m := e.db.Metrics(); m.MemTable.Count < 4 || m.Flush.Count > 0 {
			t.Fatalf("without reads: %d memtables and %d flushes", m.MemTable.Count, m.Flush.Count)
		}
		read(10)
		if m := e.db.Metrics(); m.MemTable.Count > 1 || m.Flush.Count != 1 {
			t.Fatalf("after many reads: %d memtables and %d flushes", m.MemTable.Count, m.Flush.Count)
		}
		write(16 << 20)
		if read(1); !e.warmUp.over.Load() {
			t.Errorf("the memtables have only %d bytes", e.db.Metrics().MemTable.Size)
		}
	})
}
