package storage

import (
	"bufio"
	"cmp"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// A new table or blob file passes through these layers, from Pebble down:
//
//	newBlobFile    only for blob files: turns their errors into errors of their table
//	tableFile      records the checksum of a complete file
//	bufferedTable  gathers small writes
//	pacedTable     stays within the budget for background I/O (tablewrite.go)

// createTable creates a table or a blob file, after the pause that follows a failure.
func (d *disk) createTable(path string, category vfs.DiskWriteCategory) (vfs.File, error) {
	d.mu.Lock()
	wait := time.Until(d.next)
	d.mu.Unlock()
	if wait > 0 {
		select {
		case <-time.After(wait):
		case <-d.closing:
		}
	}
	f, err := d.FS.Create(path, category)
	if err != nil {
		return nil, err
	}
	file := &tableFile{bufferedTable: newBufferedTable(newPacedTable(d.e, f, category)), d: d, path: path, writer: category}

	d.mu.Lock()
	defer d.mu.Unlock()
	if d.frozen() {
		d.orphans[path] = true
	}
	if !isBlob(path) {
		d.unfinished[file] = true
		return file, nil
	}
	blob := &newBlobFile{File: file}
	for table := range d.unfinished {
		if table.writer == category {
			blob.tables = append(blob.tables, table)
		}
	}
	return blob, nil
}

// tableFile is a table or blob file that is being written.
type tableFile struct {
	*bufferedTable
	d      *disk
	path   string
	writer vfs.DiskWriteCategory // a flush or a compaction

	synced  bool  // since the last write
	syncErr error // a sync has failed, so a later one proves nothing

	// blobErr is the error of a blob file that the table may refer to. Other goroutines set it.
	blobErr atomic.Pointer[error]
}

// Write implements vfs.File.
func (f *tableFile) Write(p []byte) (int, error) {
	f.synced = false
	f.d.e.IO.ObserveTransfer(len(p))
	return f.bufferedTable.Write(p)
}

// Sync implements vfs.File.
func (f *tableFile) Sync() error { return f.sync(f.bufferedTable.Sync) }

// SyncData implements vfs.File.
func (f *tableFile) SyncData() error { return f.sync(f.bufferedTable.SyncData) }

func (f *tableFile) sync(op func() error) error {
	if err := f.blobErr.Load(); err != nil && !f.abandoned {
		f.syncErr = *err
		return *err
	}
	err := op()
	f.synced = true
	f.syncErr = cmp.Or(f.syncErr, err)
	return err
}

// Close implements vfs.File.
func (f *tableFile) Close() error {
	f.d.mu.Lock()
	delete(f.d.unfinished, f)
	f.d.mu.Unlock()

	err := f.bufferedTable.Close()
	complete := err == nil && f.synced && !f.abandoned && f.syncErr == nil
	if complete {
		f.d.sums.addTable(f.d.FS, f.path)
	}
	return err
}

// newBlobFile hides the errors of a blob file that is being written. Pebble 2.1 would leave the file on the disk, or
// panic if the error comes at the file's end. Instead, the table that refers to the file fails. Pebble creates that table
// before the blob file and syncs it afterwards, so it deletes both and retries.
type newBlobFile struct {
	vfs.File
	// tables were open when the file was created, so one of them is its table. Pebble does not say which. The others
	// belong to concurrent compactions, which are retried too.
	tables []*tableFile
	failed bool
}

func (f *newBlobFile) hide(op func() error) {
	if f.failed {
		return
	}
	err := op()
	if err == nil {
		return
	}
	f.failed = true
	for _, table := range f.tables {
		table.blobErr.Store(&err)
	}
}

// Write implements vfs.File.
func (f *newBlobFile) Write(p []byte) (int, error) {
	f.hide(func() error {
		_, err := f.File.Write(p)
		return err
	})
	return len(p), nil
}

// Sync implements vfs.File.
func (f *newBlobFile) Sync() error {
	f.hide(f.File.Sync)
	return nil
}

// SyncData implements vfs.File.
func (f *newBlobFile) SyncData() error {
	f.hide(f.File.SyncData)
	return nil
}

// SyncTo implements vfs.File.
func (f *newBlobFile) SyncTo(length int64) (fullSync bool, _ error) {
	f.hide(func() error {
		_, err := f.File.SyncTo(length)
		return err
	})
	return false, nil
}

// Close implements vfs.File.
func (f *newBlobFile) Close() error {
	err := f.File.Close()
	f.hide(func() error { return err })
	return nil
}

// tableBufferBytes makes the system calls of a flush or compaction negligible. Pebble would make one for each block.
const tableBufferBytes = 256 << 10

var tableBuffers = sync.Pool{New: func() any { return bufio.NewWriterSize(nil, tableBufferBytes) }}

// bufferedTable gathers the writes of a table or blob file. Only a sync writes the last of them.
type bufferedTable struct {
	vfs.File
	buffer *bufio.Writer // nil after Close
	// abandoned is set once a write has returned an error. Pebble then gives the file up, but closes it only if one more
	// sync succeeds.
	abandoned bool
}

func newBufferedTable(f vfs.File) *bufferedTable {
	buffer := tableBuffers.Get().(*bufio.Writer)
	buffer.Reset(f)
	return &bufferedTable{File: f, buffer: buffer}
}

// Write implements vfs.File.
func (t *bufferedTable) Write(p []byte) (int, error) {
	n, err := t.buffer.Write(p)
	if err != nil {
		t.abandoned = true
	}
	return n, err
}

// Sync implements vfs.File.
func (t *bufferedTable) Sync() error { return t.flushAnd(t.File.Sync) }

// SyncData implements vfs.File.
func (t *bufferedTable) SyncData() error { return t.flushAnd(t.File.SyncData) }

func (t *bufferedTable) flushAnd(sync func() error) error {
	if t.abandoned {
		return nil
	}
	if err := t.buffer.Flush(); err != nil {
		return err
	}
	return sync()
}

// SyncTo implements vfs.File. Pebble calls it during a write, and only for bytes that have long left the buffer. It never
// reports a full sync, which would have to include the buffer.
func (t *bufferedTable) SyncTo(length int64) (fullSync bool, _ error) {
	_, err := t.File.SyncTo(length)
	if err != nil {
		t.abandoned = true
	}
	return false, err
}

// Close implements vfs.File.
func (t *bufferedTable) Close() error {
	if t.buffer != nil {
		t.buffer.Reset(nil)
		tableBuffers.Put(t.buffer)
		t.buffer = nil
	}
	return t.File.Close()
}
