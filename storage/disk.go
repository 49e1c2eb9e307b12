package storage

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/sys/fsync"
	"github.com/prometheus/client_golang/prometheus"
)

// disk is the file system that Pebble uses. It adds what Pebble leaves to its caller:
//
//   - If a table could not be written, there is a pause before the next one. Pebble itself would retry at
//     once, forever.
//   - What was synced is recorded in the checksum file.
//   - A WAL takes no space before it is written, and is not reused on a tight disk.
//   - A blob file is retried like a table (tablefile.go).
//   - A write error on any other file fails the engine, and is hidden from Pebble. Pebble would
//     panic or call Fatalf with its locks held, and could then neither continue nor be closed.
//
// Once the engine has failed, the directory is frozen as if the process had been killed: those files are no
// longer written, and nothing is deleted or renamed. Pebble sees success, so the calls in flight return, and
// Engine.guard turns their results into the engine's error. Pebble may still write tables; no MANIFEST on the
// disk refers to them, and the next Open deletes them.
type disk struct {
	vfs.FS
	e    *Engine
	sums *sumsWriter

	misses    missGuesser
	reads     prometheus.Histogram
	opened    atomic.Bool // e.db is set
	tight     atomic.Bool // at the last measurement; see diskSpace
	measuring job
	filling   chan struct{} // see Engine.Filling
	presence  presence

	mu      sync.Mutex
	pause   time.Duration   // guarded by mu: after the last failure; 0 if a table was written since
	next    time.Time       // guarded by mu: no table is created before
	orphans map[string]bool // guarded by mu: tables created while frozen
	closing chan struct{}   // closed with the engine

	unfinished map[*tableFile]bool // guarded by mu: the tables that are being written, without blob files
}

// These bound the pause after a failure, which doubles each time.
const (
	retryPauseMin = 500 * time.Millisecond
	retryPauseMax = 10 * time.Second
)

func newDisk(e *Engine, sums *sumsWriter) *disk {
	d := &disk{FS: e.fs.FS, e: e, sums: sums, orphans: map[string]bool{}, closing: make(chan struct{})}
	d.unfinished = map[*tableFile]bool{}
	d.filling = make(chan struct{}, 1)
	d.measuring.run, d.presence.run = d.measureDepth, d.watchPresence
	e.IO.Device = d.device()
	return d
}

// Unwrap implements vfs.FS.
func (d *disk) Unwrap() vfs.FS { return d.FS }

// failed records a failed flush or compaction, and written a successful one.
func (d *disk) failed() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.pause = min(max(2*d.pause, retryPauseMin), retryPauseMax)
	d.next = time.Now().Add(d.pause)
}

func (d *disk) written() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.pause, d.next = 0, time.Time{}
}

func (d *disk) frozen() bool { return d.e.Err() != nil }

// critical runs an operation whose failure Pebble cannot survive. It reports whether it ran and succeeded.
func (d *disk) critical(op func() error) bool {
	if d.frozen() {
		return false
	}
	err := op()
	if err != nil {
		d.e.fail(fmt.Errorf("failed to write to the data directory: %w", err)) // a failed sync names no file
	}
	return err == nil
}

// Create implements vfs.FS.
func (d *disk) Create(path string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if isTable(path) {
		return d.createTable(path, category)
	}
	return d.createCritical(d.PathBase(path), func() (vfs.File, error) { return d.FS.Create(path, category) })
}

// ReuseForWrite implements vfs.FS. Pebble uses it for WALs only. A reused file syncs faster, but keeps its old size.
func (d *disk) ReuseForWrite(oldpath, path string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return d.createCritical(d.PathBase(path), func() (vfs.File, error) {
		if !d.tight.Load() {
			return d.FS.ReuseForWrite(oldpath, path, category)
		}
		if err := d.FS.Remove(oldpath); err != nil {
			return nil, err
		}
		return d.FS.Create(path, category)
	})
}

// OpenDir implements vfs.FS.
func (d *disk) OpenDir(path string) (vfs.File, error) {
	f, err := d.FS.OpenDir(path)
	if err != nil {
		return nil, err
	}
	return &criticalFile{File: f, d: d}, nil
}

// Link implements vfs.FS. Pebble links the tables that it ingests.
func (d *disk) Link(oldpath, path string) error {
	err := d.FS.Link(oldpath, path)
	if err == nil && isTable(path) {
		d.sums.addTable(d.FS, path)
	}
	return err
}

// Rename implements vfs.FS.
func (d *disk) Rename(oldpath, path string) error {
	d.critical(func() error { return d.FS.Rename(oldpath, path) })
	return nil
}

// Remove implements vfs.FS.
func (d *disk) Remove(path string) error {
	d.mu.Lock()
	orphan := d.orphans[path]
	delete(d.orphans, path)
	d.mu.Unlock()
	if d.frozen() && !orphan {
		return nil
	}
	// Ingestion also removes its source files, which have the same kind of name in a subdirectory.
	if num, ok := fileNumber(d.PathBase(path)); ok && (isBlob(path) || path == d.PathJoin(d.e.dir, tableName(num))) {
		d.sums.removeTable(num)
	}
	return d.FS.Remove(path)
}

func (d *disk) createCritical(name string, create func() (vfs.File, error)) (_ vfs.File, err error) {
	f := &criticalFile{d: d}
	if !d.critical(func() (err error) { f.File, err = create(); return err }) {
		f.File, err = vfs.NewMem().Create(name, vfs.WriteCategoryUnspecified) // a stand-in, never written
		return f, err
	}
	if isManifest(name) || isMarker(name) {
		// Pebble creates a MANIFEST, creates its marker and removes the old marker before it syncs the
		// directory. A file system that reorders those could leave a marker without its MANIFEST.
		d.critical(func() error { return fsync.Dir(d.FS, d.e.dir) })
	}
	f.written.num, _ = fileNumber(name)
	switch {
	case isWAL(name):
		f.onSync = d.sums.walSynced
		d.track(f, name)
	case isManifest(name):
		f.onSync = d.sums.manifestSynced
		d.track(f, name)
	}
	return f, nil
}

// criticalFile is a directory, or any file but a table. Its errors go to the engine instead of Pebble.
type criticalFile struct {
	vfs.File
	d       *disk
	written extent
	onSync  func(extent) // may be nil
}

// Write implements vfs.File.
func (f *criticalFile) Write(p []byte) (int, error) {
	f.written.extend(p) // first, because Write may modify p
	f.d.e.IO.ObserveTransfer(len(p))
	f.d.critical(func() error { _, err := f.File.Write(p); return err })
	return len(p), nil
}

// Preallocate implements vfs.File, and does nothing. Pebble would take 110% of a memtable for each WAL, however little it
// writes there, and no file's size would show that.
func (f *criticalFile) Preallocate(_, _ int64) error { return nil }

// Sync implements vfs.File.
func (f *criticalFile) Sync() error { return f.sync(f.File.Sync) }

// SyncData implements vfs.File.
func (f *criticalFile) SyncData() error { return f.sync(f.File.SyncData) }

func (f *criticalFile) sync(op func() error) error {
	if f.d.critical(op) && f.onSync != nil {
		f.onSync(f.written)
	}
	return nil
}

// Close implements vfs.File.
func (f *criticalFile) Close() error {
	f.d.presence.files.Delete(f)
	if err := f.File.Close(); err != nil {
		f.d.e.fail(err)
	}
	return nil
}
