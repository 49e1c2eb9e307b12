package storage

import (
	"math/rand/v2"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/flow/diskio"
)

const (
	// A probe tries probePages pages in each of probeTables tables to find one that is not cached. If all are, the
	// disk's read latency hardly matters.
	probeTables, probePages = 4, 8
	probeBytes              = 4 << 10
)

// device returns the operations that measure the disk while no request does.
func (d *disk) device() diskio.Device {
	return diskio.Device{Read: d.probeRead, Sync: func() { _ = d.e.sync() }} // an error fails the engine
}

func (d *disk) probeRead() time.Duration {
	for range probeTables {
		if took := d.probeTable(d.sums.anyTable()); took > 0 {
			return took
		}
	}
	return 0
}

// anyTable returns the number of a random table or blob file, or 0.
func (w *sumsWriter) anyTable() uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	for num := range w.sums.tables {
		return num
	}
	return 0
}

// probeTable returns the duration of a read that reached the device, or 0. Errors mean nothing here, because a
// compaction may remove the file at any time.
func (d *disk) probeTable(num uint64) time.Duration {
	f, err := d.FS.Open(d.PathJoin(d.e.dir, tableName(num)), vfs.RandomReadsOption)
	if err != nil {
		if f, err = d.FS.Open(d.PathJoin(d.e.dir, blobName(num)), vfs.RandomReadsOption); err != nil {
			return 0
		}
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return 0
	}
	page := make([]byte, min(probeBytes, info.Size()))
	for range probePages {
		off, hit, known := rand.Int64N(max(1, info.Size()/probeBytes))*probeBytes, false, false
		if d.FS == vfs.Default {
			hit, known = readCached(f.Fd(), page, off)
		}
		if hit {
			continue
		}
		if took := d.e.IO.TimeRead(func() { _, err = f.ReadAt(page, off) }); err == nil && (known || took >= hitTimeMax) {
			return took
		}
	}
	return 0
}

// scannedTable counts sequential reads as load on the disk, although some hit the page cache.
type scannedTable struct {
	vfs.File
	io *diskio.Disk
}

// ReadAt implements vfs.File.
func (t scannedTable) ReadAt(p []byte, off int64) (int, error) {
	t.io.ObserveTransfer(len(p))
	return t.File.ReadAt(p, off)
}
