package diskmodel

import (
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// writeBackBytesMax is how much of one file the kernel keeps in flight.
const writeBackBytesMax = 8 * opBytesMax

// Wrap returns a file system that stores its files in inner, and takes its timing from the disk.
func (d *Disk) Wrap(inner vfs.FS) vfs.FS { return &fileSystem{inner, d} }

type fileSystem struct {
	vfs.FS
	disk *Disk
}

func (fs *fileSystem) Unwrap() vfs.FS { return fs.FS }

func (fs *fileSystem) Create(path string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := fs.FS.Create(path, c)
	return fs.writer(path, f, err)
}

func (fs *fileSystem) ReuseForWrite(old, path string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := fs.FS.ReuseForWrite(old, path, c)
	return fs.writer(path, f, err)
}

func (fs *fileSystem) OpenDir(path string) (vfs.File, error) {
	f, err := fs.FS.OpenDir(path)
	return fs.writer(path, f, err)
}

func (fs *fileSystem) writer(path string, f vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	return &writer{File: f, disk: fs.disk, path: path, wal: strings.HasSuffix(path, ".log")}, nil
}

func (fs *fileSystem) Open(path string, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := fs.FS.Open(path, opts...)
	if err != nil {
		return nil, err
	}
	info, err := f.Stat()
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return &reader{File: f, disk: fs.disk, path: path, size: info.Size(), sequential: slices.Contains(opts, vfs.SequentialReadsOption)}, nil
}

type reader struct {
	vfs.File
	disk       *Disk
	path       string
	size       int64
	sequential bool // the kernel reads ahead

	mu    sync.Mutex
	ahead int64 // guarded by mu: the end of the readahead
}

func (r *reader) ReadAt(p []byte, off int64) (int, error) {
	end := min(off+int64(len(p)), r.size)
	if r.sequential {
		from, to := r.readahead(off, end)
		r.disk.read(r.path, from, to)
	}
	sleepUntil(r.disk.read(r.path, off, end))
	return r.File.ReadAt(p, off)
}

// readahead returns what the kernel prefetches because of a read.
func (r *reader) readahead(off, end int64) (from, to int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case off > r.ahead || off < r.ahead-4*opBytesMax: // a seek
		r.ahead = end
	case end+opBytesMax > r.ahead:
		from, r.ahead = r.ahead, r.ahead/pageBytes*pageBytes+opBytesMax
		return from, min(r.ahead, r.size)
	}
	return 0, 0
}

func (r *reader) Prefetch(off, n int64) error {
	r.disk.read(r.path, off, min(off/pageBytes*pageBytes+n, r.size))
	return nil
}

// writer is a file that is appended to, or a directory.
type writer struct {
	vfs.File
	disk *Disk
	path string
	wal  bool

	mu struct {
		sync.Mutex
		written, submitted int64
		done               time.Time // when the submitted bytes are durable
	}
}

func (w *writer) Write(p []byte) (int, error) {
	w.mu.Lock()
	from := w.mu.written
	w.mu.written += int64(len(p))
	w.mu.Unlock()
	if !w.wal { // WALs are recycled, so they take a fixed part of a real cache
		w.disk.write(w.path, from, from+int64(len(p)))
	}
	return w.File.Write(p)
}

func (w *writer) Sync() error {
	sleepUntil(w.writeBack(w.progress()))
	return w.File.Sync()
}

func (w *writer) SyncData() error {
	sleepUntil(w.writeBack(w.progress()))
	return w.File.SyncData()
}

// SyncTo waits only for earlier writebacks, like sync_file_range.
func (w *writer) SyncTo(n int64) (fullSync bool, err error) {
	_, done := w.progress()
	w.writeBack(n, done)
	return w.File.SyncTo(n)
}

func (w *writer) progress() (written int64, done time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.mu.written, w.mu.done
}

// writeBack submits the file up to an offset, once the previous writeback is done. It returns when the last part will be.
func (w *writer) writeBack(to int64, done time.Time) time.Time {
	for more := true; more; {
		sleepUntil(done)
		w.mu.Lock()
		n := min(max(to-w.mu.submitted, 0), writeBackBytesMax)
		done = w.disk.writeBack(n, w.wal)
		w.mu.submitted += n
		w.mu.done, more = done, w.mu.submitted < to
		w.mu.Unlock()
	}
	return done
}

func sleepUntil(t time.Time) {
	if d := time.Until(t); d > 0 {
		time.Sleep(d)
	}
}
