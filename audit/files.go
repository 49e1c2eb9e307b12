package audit

import (
	"bytes"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/sys/fsync"
)

// The log has three series of at most filesMax files, which are numbered in the order in which they were begun. The first
// has every record. The others repeat the administrative ones, so that traffic cannot evict them: root's in adminDir, and
// those of operators, who must not evict root's, in operatorDir. That is inside adminDir, so that log shippers can
// exclude or select all administrative records by one directory.
const (
	filesMax          = 16
	fileBytesMax      = 16 << 20
	adminFileBytesMax = 2 << 20
	fileSuffix        = ".jsonl"
	adminDir          = "admin"
	operatorDir       = "operators"
)

// syncedFiles is a series of administrative records.
type syncedFiles struct {
	files
	parents []string              // the directories that lead to the files' own
	pending []byte                // the lines that the files lack; after a failed write they are kept for the next one
	failed  atomic.Pointer[error] // the result of the last write
}

// newSyncedFiles returns the series in a subdirectory of the log, which is given as the elements of its path.
func newSyncedFiles(cfg Config, path ...string) syncedFiles {
	dir := cfg.Dir
	parents := []string{cfg.FS.PathDir(dir)}
	for _, name := range path {
		parents = append(parents, dir)
		dir = cfg.FS.PathJoin(dir, name)
	}
	return syncedFiles{fs: cfg.FS, dir: dir, bytesMax: adminFileBytesMax, parents: parents}
}

// add queues the lines of a record for flush.
func (f *syncedFiles) add(lines []byte) {
	if len(f.pending) < adminRingBytes {
		f.pending = append(f.pending, lines...)
	}
}

// flush writes and syncs the pending lines. The series is small, and so continues on a nearly full disk: otherwise a client
// could turn it off by storing data.
func (f *syncedFiles) flush() {
	if len(f.pending) == 0 {
		return
	}
	n, err := f.write(f.pending)
	complete := bytes.LastIndexByte(f.pending[:n], '\n') + 1
	f.pending = slices.Delete(f.pending, 0, complete)
	if err == nil {
		err = f.sync(f.parents...)
	}
	f.failed.Store(&err)
}

// err returns the error of the last flush. Any goroutine may call it.
func (f *syncedFiles) err() error {
	if err := f.failed.Load(); err != nil {
		return *err
	}
	return nil
}

// files writes one series of files. Only the writer's goroutine uses it, except for list and path.
type files struct {
	fs       vfs.FS
	dir      string
	bytesMax int64 // of a file

	current vfs.File // nil: none is open
	number  uint64   // of current
	size    int64    // of current
	linked  bool     // the directory entry of current is durable
}

// write appends whole lines, and returns how many bytes it has written. After an error, the next call opens
// the file again.
func (f *files) write(lines []byte) (n int, err error) {
	defer func() {
		if err != nil {
			f.close()
		}
	}()
	if f.current == nil {
		if err := f.open(); err != nil {
			return 0, err
		}
	}
	if f.size > 0 && f.size+int64(len(lines)) > f.bytesMax {
		if err := f.begin(f.number + 1); err != nil {
			return 0, err
		}
	}
	n, err = f.current.WriteAt(lines, f.size)
	f.size += int64(n)
	return n, err
}

// sync makes the last write durable. parents are the directories that lead to this one.
func (f *files) sync(parents ...string) error {
	if err := f.current.Sync(); err != nil {
		return err
	}
	if f.linked {
		return nil
	}
	for _, dir := range append(parents, f.dir) {
		if err := fsync.Dir(f.fs, dir); err != nil {
			return err
		}
	}
	f.linked = true
	return nil
}

// open opens the newest file, or begins the first one.
func (f *files) open() error {
	if err := f.fs.MkdirAll(f.dir, 0o700); err != nil {
		return err
	}
	numbers, err := f.list()
	if err != nil {
		return err
	}
	if len(numbers) == 0 {
		return f.begin(1)
	}
	f.number = numbers[len(numbers)-1]
	f.current, err = f.fs.OpenReadWrite(f.path(f.number), vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	st, err := f.current.Stat()
	if err != nil {
		return err
	}
	f.size = st.Size()
	return f.endLine()
}

// endLine ends the last line of the file. A write that failed, or a machine that stopped, may have left a
// part of it.
func (f *files) endLine() error {
	if f.size == 0 {
		return nil
	}
	last := []byte{0}
	if _, err := f.current.ReadAt(last, f.size-1); err != nil || last[0] == '\n' {
		return err
	}
	last[0] = '\n'
	n, err := f.current.WriteAt(last, f.size)
	f.size += int64(n)
	return err
}

// begin closes the current file and begins another one. Before that it removes the oldest, so that there
// are never more than filesMax.
func (f *files) begin(number uint64) error {
	f.close()
	numbers, err := f.list()
	if err != nil {
		return err
	}
	for _, old := range numbers[:max(len(numbers)-filesMax+1, 0)] {
		if err := f.fs.Remove(f.path(old)); err != nil {
			return err
		}
	}
	f.current, err = f.fs.OpenReadWrite(f.path(number), vfs.WriteCategoryUnspecified)
	f.number, f.size = number, 0
	return err
}

func (f *files) close() {
	if f.current != nil {
		_ = f.current.Close() // every write has reported its own error
		f.current, f.linked = nil, false
	}
}

// list returns the numbers of all files, the oldest first.
func (f *files) list() (numbers []uint64, err error) {
	names, err := f.fs.List(f.dir)
	if err != nil {
		return nil, err
	}
	for _, name := range names {
		digits, ok := strings.CutSuffix(name, fileSuffix)
		if n, err := strconv.ParseUint(digits, 10, 64); ok && err == nil && n < math.MaxUint64 {
			numbers = append(numbers, n)
		}
	}
	slices.Sort(numbers)
	return numbers, nil
}

// path returns the path of a file by its number.
func (f *files) path(number uint64) string {
	return f.fs.PathJoin(f.dir, fmt.Sprintf("%06d%s", number, fileSuffix))
}
