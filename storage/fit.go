package storage

import (
	"math"

	"github.com/cockroachdb/pebble/v2"
	"github.com/pontoon-kv/pontoon/internal/threshold"
)

// Memtables, levels and tables are smaller on a small disk and with a small quota, so that flushes and compactions fit
// the reserve of a full node, which is a twentieth of the disk.

var (
	// baseLevelBytes is the least target size of the level below L0.
	baseLevelBytes = threshold.New("storage.baseLevelBytes", 64<<20, 64<<10)
	// tableBytes is the target size of tables, with their separated values. It doubles with each level below L0.
	tableBytes = threshold.New("storage.tableBytes", 2<<20, 16<<10)
	// importTableBytes is the size at which a snapshot or a restore starts its next table.
	importTableBytes = threshold.New("storage.importTableBytes", 64<<20, 4<<10)
)

const (
	// A memtable takes at most 1/memTableShare of the capacity, and so does the level below L0. With the defaults, they
	// have their full size from 4 GiB on.
	memTableShare    = 64
	memTableBytesMin = 1 << 20

	// A flushed table takes at most 1/tableShare of the capacity. A blob file is freed only when all of its keys are
	// rewritten, so a rewrite needs room for a second copy of the blobDepthMax files at its edge.
	tableShare    = 2048
	tableBytesMin = 64 << 10
	// tablesPerFlush keeps the number of files low. The tables of a load in key order reach the last level unchanged, each
	// with its own blob file. With the default memtable, 4,096 open files then hold 16 GiB.
	tablesPerFlush = 8

	// The MANIFEST is rewritten when it exceeds 1/manifestShare of the capacity, because nothing else frees its space.
	manifestShare    = 512
	manifestBytesMin = 256 << 10
)

// capacity returns the size of the disk, or twice the quota if that is less, because the quota limits only the data.
func (c *Config) capacity(disk func() (free, total uint64, err error)) int64 {
	capacity := int64(math.MaxInt64)
	if _, total, err := disk(); err == nil && total > 0 {
		capacity = int64(min(total, math.MaxInt64))
	}
	if c.QuotaBytes > 0 && c.QuotaBytes < capacity/2 {
		capacity = 2 * c.QuotaBytes
	}
	return capacity
}

func memTableLimit(capacity int64) int64 { return max(capacity/memTableShare, memTableBytesMin) }

func (c *Config) fitMemTable(capacity int64) {
	c.MemTableBytes = min(c.MemTableBytes, uint64(memTableLimit(capacity)))
}

// fitTables sets the sizes of levels and tables. The memtable's size is final by then.
func fitTables(o *pebble.Options, capacity int64) {
	memTable := int64(o.MemTableSize)
	baseLevel := min(int64(baseLevelBytes.Get()), memTableLimit(capacity))
	o.LBaseMaxBytes = max(baseLevel, memTable)

	limit := max(capacity/tableShare, tableBytesMin)
	table := min(int64(tableBytes.Get()), limit)
	flushedTable := min(memTable/tablesPerFlush, limit)
	for level := range o.TargetFileSizes {
		o.TargetFileSizes[level] = max(table<<level, flushedTable)
	}
	o.FlushSplitBytes = o.TargetFileSizes[0]
	o.MaxManifestFileSize = min(o.MaxManifestFileSize, max(capacity/manifestShare, manifestBytesMin))
}

// ingestTableBytes returns the size of the tables of a snapshot or a restore. A full node has to be able to rewrite one.
func (e *Engine) ingestTableBytes() uint64 {
	return uint64(min(int64(importTableBytes.Get()), memTableLimit(e.capacity)/2))
}

// workingBytes returns the space for one more WAL, the flush of one memtable, and the rewrite of a table that a removed
// replica shares with its neighbor.
func (e *Engine) workingBytes() int64 {
	return 2*int64(optionsOf(e).MemTableSize) + int64(e.ingestTableBytes())
}
