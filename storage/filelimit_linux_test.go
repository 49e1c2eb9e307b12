package storage

import (
	"fmt"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// readerCountFS counts the files that are open for reading.
type readerCountFS struct {
	vfs.FS
	open atomic.Int64
}

type countedReader struct {
	vfs.File
	fs *readerCountFS
}

func (fs *readerCountFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := fs.FS.Open(name, opts...)
	if err != nil {
		return nil, err
	}
	fs.open.Add(1)
	return countedReader{f, fs}, nil
}

func (f countedReader) Close() error {
	f.fs.open.Add(-1)
	return f.File.Close()
}

// TestOpenTablesFollowTheFileLimit: with a limit of 1,024, connections may take all but 171 descriptors.
func TestOpenTablesFollowTheFileLimit(t *testing.T) {
	var old syscall.Rlimit
	check(t, syscall.Getrlimit(syscall.RLIMIT_NOFILE, &old))
	check(t, syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: min(old.Cur, 1024), Max: old.Max}))
	defer func() { check(t, syscall.Setrlimit(syscall.RLIMIT_NOFILE, &old)) }()
	fs := &readerCountFS{FS: vfs.NewMem()}
	e := openTest(t, fs)
	defer e.Close()
	for i := range 200 { // tables that leave L0 one by one, and do not overlap, are not merged
		key := fmt.Sprintf("k%03d", i)
		put(t, e, key, ids.Revision(i+2), []byte("v"))
		check(t, dbOf(e).Compact(t.Context(), appendPrefix(nil, ids.UserKey([]byte(key))), appendPrefix(nil, ids.UserSpace.End), false))
	}
	it := must(dbOf(e).NewIter(nil))
	for ok := it.First(); ok; ok = it.Next() {
	}
	check(t, it.Close())
	for end := time.Now().Add(10 * time.Second); fs.open.Load() > 100 && time.Now().Before(end); {
		time.Sleep(time.Millisecond) // evicted tables are closed in the background
	}
	if tables := dbOf(e).Metrics().Total().TablesCount; tables < 171 || fs.open.Load() > 100 {
		t.Errorf("%d of %d tables are open", fs.open.Load(), tables)
	}
}
