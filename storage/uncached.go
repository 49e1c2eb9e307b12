package storage

import (
	"context"
	"reflect"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/objstorage"
	"github.com/cockroachdb/pebble/v2/sstable/blob"
	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/pontoon-kv/pontoon/internal/flow/diskio"
	"github.com/pontoon-kv/pontoon/internal/threshold"
)

// A large scan reads each block once. Adding those to the block cache evicts the working set, and allocating and
// evicting them costs as much as reading them. So large scans use an uncached iterator, which takes blocks from the
// cache if they are there, and reads the others into a few buffers of its own.

var (
	// cachedScanBytes is how much any scan may add to the cache, and how often a longer one asks for more.
	cachedScanBytes = threshold.New("storage.cachedScanBytes", 32<<10, 150)
	// Beyond that, scans may fill the cache's free space, and together replace scanCachePercent of the cache per
	// scanCachePeriod. So a list that is repeated gets cached, gradually if it is large. With 0, they add nothing.
	scanCachePercent = threshold.New("storage.scanCachePercent", 3, 0)
)

const (
	scanCachePeriod = 10 * time.Second
	// uncachedBuffers is how many buffers an uncached iterator allocates before it replaces those that are too small.
	uncachedBuffers = 16
)

// scanAllowance limits what scans add to the block cache.
type scanAllowance struct {
	used     func() int64 // the size of the cached blocks
	capacity int64        // below this size, the cache evicts nothing
	rate     float64      // bytes per second

	mu       sync.Mutex
	pacer    diskio.Pacer
	free     int64
	measured time.Time // of free
}

func newScanAllowance(o *pebble.Options) *scanAllowance {
	return &scanAllowance{
		used:     o.Cache.Size,
		capacity: o.CacheSize - int64(o.MemTableStopWritesThreshold)*int64(o.MemTableSize), // memtables count toward the cache
		rate:     float64(o.CacheSize) * float64(scanCachePercent.Get()) / 100 / scanCachePeriod.Seconds(),
	}
}

// spend records that a scan has added bytes to the cache, and reports whether it may add more.
func (a *scanAllowance) spend(bytes int) bool {
	if a.rate == 0 {
		return false
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	now := time.Now()
	if now.Sub(a.measured) >= time.Second { // measuring locks every shard of the cache
		a.free, a.measured = a.capacity-a.used(), now
	}
	if a.free -= int64(bytes); a.free > 0 {
		return true
	}
	if a.pacer.Delay(now) < scanCachePeriod {
		a.pacer.Reserve(now, bytes, a.rate)
	}
	return a.pacer.Delay(now) < scanCachePeriod
}

// uncachedCursor returns a new cursor whose iterator is uncached. The caller closes the iterator.
func (v *View) uncachedCursor() (*cursor, error) {
	if v.err != nil {
		return nil, v.err
	}
	if v.e == nil {
		return nil, errViewClosed
	}
	it, err := pinOf(v).Clone(pebble.CloneOptions{IterOptions: &pebble.IterOptions{}})
	if err != nil {
		return nil, v.e.wrap(err)
	}
	return &cursor{it: uncached(it)}, nil
}

// uncachedIterator adds no data to the block cache. Avoid SeekPrefixGE, which would read a bloom filter each time.
type uncachedIterator struct {
	iterator
	buffers block.BufferPool
}

// uncached takes over an iterator that has not been positioned yet.
//
// Pebble reads like this in compactions, but has no such option for iterators. So this sets unexported fields, which
// TestPebbleVersion and TestScansSpareTheCache guard. A program that embeds Pontoon may select a newer Pebble. If that
// lacks a field, the reads that it controls use the cache as usual.
func uncached(it iterator) iterator {
	u := &uncachedIterator{iterator: it}
	u.buffers.Init(uncachedBuffers)
	fields := reflect.ValueOf(it)
	if levels := field(fields, "merging", "levels"); levels.Kind() == reflect.Slice {
		for i := range levels.Len() { // memtables have no levelIter
			if env := fieldOf[block.ReadEnv](levels.Index(i), "levelIter", "internalOpts", "readEnv", "Block"); env != nil {
				env.BufferPool = &u.buffers
			}
		}
	}
	if files := fieldOf[blob.ReaderProvider](fields, "blobValueFetcher", "readerProvider"); files != nil && *files != nil {
		*files = newUncachedBlobs((*files).GetValueReader, &u.buffers)
	}
	return u
}

// field follows field names through structs and pointers. It returns the zero Value if a field is missing or a pointer
// is nil.
func field(v reflect.Value, path ...string) reflect.Value {
	for _, name := range path {
		if v = reflect.Indirect(v); v.Kind() != reflect.Struct {
			return reflect.Value{}
		}
		v = v.FieldByName(name)
	}
	return v
}

// fieldOf returns the address of a field, or nil if there is no such field of type T.
func fieldOf[T any](v reflect.Value, path ...string) *T {
	if f := field(v, path...); f.CanAddr() && f.Type() == reflect.TypeFor[T]() {
		return (*T)(f.Addr().UnsafePointer())
	}
	return nil
}

// Close implements iterator.
func (u *uncachedIterator) Close() error {
	defer u.buffers.Release()
	return u.iterator.Close()
}

// uncachedBlobs is the blob.ReaderProvider of an uncached iterator. N is Pebble's internal type for file numbers.
type uncachedBlobs[N any] struct {
	open    func(context.Context, N) (blob.ValueReader, func(), error)
	buffers *block.BufferPool
}

func newUncachedBlobs[N any](
	open func(context.Context, N) (blob.ValueReader, func(), error), buffers *block.BufferPool,
) uncachedBlobs[N] {
	return uncachedBlobs[N]{open, buffers}
}

// GetValueReader implements blob.ReaderProvider.
func (b uncachedBlobs[N]) GetValueReader(ctx context.Context, file N) (blob.ValueReader, func(), error) {
	r, release, err := b.open(ctx, file)
	if err != nil {
		return nil, nil, err
	}
	return uncachedBlob{r, b.buffers}, release, nil
}

// uncachedBlob still caches the index of its file. An iterator keeps only five files open, so it may need the index
// again for each value.
type uncachedBlob struct {
	blob.ValueReader
	buffers *block.BufferPool
}

// ReadValueBlock implements blob.ValueReader.
func (b uncachedBlob) ReadValueBlock(
	ctx context.Context, env block.ReadEnv, rh objstorage.ReadHandle, h block.Handle,
) (block.BufferHandle, error) {
	env.BufferPool = b.buffers
	return b.ValueReader.ReadValueBlock(ctx, env, rh, h)
}
