package storage

import (
	"runtime"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
	"github.com/cockroachdb/pebble/v2/cockroachkvs"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/flow/diskio"
	"github.com/pontoon-kv/pontoon/internal/sys/fdlimit"
	"go.uber.org/zap"
)

const (
	defaultCacheBytes    = 256 << 20
	defaultMemTableBytes = 64 << 20
	// memTablesMax lets three full memtables wait for a slow flush before writers stall.
	memTablesMax = 4
	// bloomBits is the number of bits per key. 10 bits give about 1 % of false positives and cost 1.25 bytes
	// of cache per key.
	bloomBits = 10
	// dataBlockBytes is small because most reads are point reads. If one misses the cache, it has to
	// decompress one block.
	dataBlockBytes, dataBlockFillPercent = 8 << 10, 90
	// upperBlockBytes is for the levels above the last. Their blob files each have a few keys of any span, so a list reads
	// a whole block for each value. Half the size, and ending a block once it is half full, makes such lists twice as fast.
	upperBlockBytes, upperBlockFillPercent = 4 << 10, 50

	indexBlockBytes = 64 << 10
	// lastLevel has most of the data. The tables of snapshots and restores are written for it.
	lastLevel = 6
	// slowDiskAfter is how long an operation on the disk may take before it is logged.
	slowDiskAfter = 5 * time.Second
)

// withDefaults sets the defaults.
func (c Config) withDefaults() Config {
	if c.FS == nil {
		c.FS = vfs.Default
	}
	if c.CacheBytes <= 0 {
		c.CacheBytes = defaultCacheBytes
	}
	if c.MemTableBytes == 0 {
		c.MemTableBytes = defaultMemTableBytes
	}
	if c.MaxCompactions <= 0 {
		c.MaxCompactions = defaultCompactions(c.CacheBytes, runtime.GOMAXPROCS(0))
	}
	if c.Logger == nil {
		c.Logger = zap.NewNop()
	}
	if c.Name == "" {
		c.Name = "data"
	}
	return c
}

// defaultCompactions leaves most processors to requests. It also follows the cache, as a measure of the
// node's memory, because each compaction buffers the old versions of the table that it writes.
func defaultCompactions(cacheBytes int64, processors int) int {
	return max(2, min(1+processors/4, int(cacheBytes>>27), 16))
}

// newCache returns a block cache. Pebble gives it four shards per processor, but only four in all if each
// would be below 4 MiB, and then readers contend for them. So a cache that just misses that size is made
// larger, and the excess is reserved.
func newCache(bytes int64, processors int) *pebble.Cache {
	sharded := int64(4*processors) * (4 << 20)
	if processors == 1 || bytes >= sharded || bytes < sharded/2 { // a shard must hold the largest bloom filter
		return pebble.NewCache(bytes)
	}
	c := pebble.NewCache(sharded)
	c.Reserve(int(sharded - bytes))
	return c
}

// newOptions returns Pebble's options, with the reason for each.
func newOptions(e *Engine, cfg Config) *pebble.Options {
	listener := e.eventListener()
	fs, checks := vfs.WithDiskHealthChecks(e.disk, slowDiskAfter, nil, listener.DiskSlow)
	e.diskChecks = checks
	o := &pebble.Options{
		FS:                 fs,
		CacheSize:          cfg.CacheBytes,
		Comparer:           &cockroachkvs.Comparer,
		KeySchema:          cockroachkvs.KeySchema.Name,
		KeySchemas:         sstable.MakeKeySchemas(&cockroachkvs.KeySchema),
		FormatMajorVersion: pebble.FormatValueSeparation,
		// These are the revisions in each block. Catch-up and GC read only blocks that may contain versions
		// that they need.
		BlockPropertyCollectors: cockroachkvs.BlockPropertyCollectors,

		MemTableSize:                cfg.MemTableBytes,
		MemTableStopWritesThreshold: memTablesMax,
		// Reads search every sublevel of L0, so there should be few. Writers are stalled long before reads
		// become too slow.
		L0CompactionThreshold: 2,
		L0StopWritesThreshold: diskio.StallDepth,
		MaxOpenFiles:          int(fdlimit.Get().Tables),
		CompactionConcurrencyRange: func() (int, int) {
			return 1, cfg.MaxCompactions
		},
		// Every group commit syncs the WAL anyway, so background syncs would not help.
		WALBytesPerSync: 0,
		// Tables are written to the disk as they grow, so that their final sync does not delay the WAL's.
		BytesPerSync: 512 << 10,

		EventListener:   listener,
		LoggerAndTracer: nil,
		Logger:          pebbleLogger{e},
	}
	o.Experimental.EnableColumnarBlocks = func() bool { return true }
	// Values of old versions are stored outside the data blocks, so that scans of the newest versions skip
	// them.
	o.Experimental.EnableValueBlocks = func() bool { return true }
	o.Experimental.ValueSeparationPolicy = e.separationPolicy
	o.Experimental.ShortAttributeExtractor = recordAttribute
	// Pebble could excise tables that a removed range or a truncated log covers in part. That is disabled,
	// because such hints pile up while compactions are busy, and stall writes (cockroachdb/pebble#6200).
	o.Experimental.EnableDeleteOnlyCompactionExcises = func() bool { return false }
	// Only writes cause compactions. So an idle or read-only node stays idle.
	o.Experimental.ReadSamplingMultiplier = -1
	e.compactions = newCompactions()
	e.compactions.held = true // until Open is done
	o.Experimental.CompactionScheduler = e.compactions
	o.Experimental.SpanPolicyFunc = e.reclaimer.rewriter.spanPolicy
	// A compaction of three levels at once would not keep within the bounds of a rewrite (see step).
	o.Experimental.MultiLevelCompactionHeuristic = pebble.NoMultiLevel{}
	// Every second sublevel of L0 allows one more compaction. With Pebble's default of ten, writes would stall before a
	// fourth one could run, whatever MaxCompactions is.
	o.Experimental.L0CompactionConcurrency = 2
	// Each shard has a goroutine, so small engines get few.
	o.Experimental.FileCacheShards = max(2, min(runtime.GOMAXPROCS(0), int(cfg.CacheBytes>>25)))
	for i := range o.Levels {
		l := &o.Levels[i]
		l.BlockSize = dataBlockBytes
		l.BlockSizeThreshold = dataBlockFillPercent
		if i < lastLevel {
			l.BlockSize = upperBlockBytes
			l.BlockSizeThreshold = upperBlockFillPercent
		}
		l.IndexBlockSize = indexBlockBytes
		// The last level has filters too, because most puts of a growing keyspace look up a key that does not
		// exist.
		l.FilterPolicy = bloom.FilterPolicy(bloomBits)
		l.FilterType = pebble.TableFilter
	}
	o.ApplyCompressionSettings(func() pebble.DBCompressionSettings { return pebble.DBCompressionFastest })
	o.EnsureDefaults()
	return o
}
