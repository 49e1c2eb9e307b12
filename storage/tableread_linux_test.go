package storage

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/sys/unix"
)

// A read that finds only its first page in the page cache still returns everything.
func TestPartlyCachedRead(t *testing.T) {
	cfg := testConfig(vfs.Default)
	cfg.Dir = t.TempDir()
	e := must(Open(cfg))
	defer e.Close()
	path, want := filepath.Join(t.TempDir(), "1.sst"), bytes.Repeat([]byte("pontoon"), 1<<14)
	must(0, os.WriteFile(path, want, 0o600))
	f := must(e.disk.Open(path, vfs.RandomReadsOption))
	defer f.Close()
	must(0, f.Sync())
	for range 4 {
		must(0, unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED))
		for _, size := range []int{100, len(want), len(want)} {
			if got := make([]byte, size); must(f.ReadAt(got, 0)) != size || !bytes.Equal(got, want[:size]) {
				t.Fatalf("a read of %d bytes returned other data", size)
			}
		}
	}
	t.Logf("cold: %v", e.IO.Cold()) // depends on the file system
}
