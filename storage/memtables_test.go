package storage

import (
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// A new engine's reads search at most two memtables, and these still grow to their full size.
func TestSmallMemTablesAreFlushed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg, value := testConfig(vfs.NewMem()), make([]byte, 32<<10)
		cfg.MemTableBytes = 16 << 20
		e := must(Open(cfg))
		defer e.Close()
		for i := range int(cfg.MemTableBytes) / len(value) {
			put(t, e, fmt.Sprint(i), ids.Revision(i+1), value)
			synctest.Wait()
			if n := e.db.Metrics().MemTable.Count; n > 2 {
				t.Fatalf("%d memtables after %d puts", n, i+1)
			}
		}
		if m := e.db.Metrics(); m.MemTable.Size < cfg.MemTableBytes || m.Flush.Count > 4 {
			t.Errorf("%d bytes of memtables after %d flushes", m.MemTable.Size, m.Flush.Count)
		}
	})
}
