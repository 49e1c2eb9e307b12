package storage

import "time"

const (
	// walFilesMax is the number of WALs that Pebble keeps for reuse, and the current one.
	walFilesMax = memTablesMax + 2
	// fullFlushPause is how long a full node may keep a few writes in its memtable. They can include the truncation of a
	// Raft log, which frees much more than their size.
	fullFlushPause = time.Minute
)

// walFileBytes returns the size of the WALs on the disk, with those that Pebble keeps for reuse.
func (e *Engine) walFileBytes() int64 {
	wal := e.db.Metrics().WAL
	return int64(wal.PhysicalSize + wal.ObsoletePhysicalSize)
}

// walIsGarbage reports whether a full node should flush for the sake of its WALs. It rejects puts, so its memtable might
// never fill. Until then the WAL takes disk space, and counts toward the quota without compression.
func (r *reclaimer) walIsGarbage(sp space) bool {
	age := time.Since(r.flushed)
	if sp.room >= 0 || age < flushPause {
		return false
	}
	size := int64(r.e.db.Metrics().WAL.Size)
	if sp.limitedByDisk {
		size = r.e.walFileBytes()
	}
	hasWrites := r.e.Written() != r.writtenAtFlush
	return size >= leastGain(sp.memTable, false) || hasWrites && age >= fullFlushPause
}

// emptyWAL flushes the memtable. On a tight disk it also frees the WALs that Pebble keeps for reuse. Pebble has no call
// for that, but each flush takes one of them, which disk.ReuseForWrite then replaces with an empty file.
func (r *reclaimer) emptyWAL() error {
	tight := r.e.measureDisk().tight
	for range walFilesMax {
		if err := r.flush(); err != nil {
			return err
		}
		if !tight || r.e.walFileBytes() < leastGain(r.e.memTableBytes(), true) {
			break
		}
	}
	return nil
}
