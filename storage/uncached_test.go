package storage

import (
	"bytes"
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/sstable/blob"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

const (
	scannedBytes   = 12 << 20
	scanCacheBytes = 8 << 20
)

// withScannedData runs a test with a cold cache, and with keys at revision 1 that take more than the cache.
func withScannedData(t *testing.T, valueBytes int, f func(t *testing.T, e *Engine, keys int)) {
	synctest.Test(t, func(t *testing.T) {
		cfg := Config{Dir: "data", FS: vfs.NewMem(), CacheBytes: scanCacheBytes, MemTableBytes: 512 << 10}
		e, keys := must(Open(cfg)), scannedBytes/valueBytes
		check(t, e.SeparateValues())
		commit(t, e, true, func(b *Batch) { b.CreateRange(testState(7, ids.UserSpace)) })
		writeKeys(t, e, 0, keys, 1, incompressible(valueBytes))
		check(t, errors.Join(compactAll(e), rewriteUserKeys(e))) // into blocks of the last level
		check(t, e.Close())
		e = must(Open(cfg))
		defer e.Close()
		synctest.Wait()
		f(t, e, keys)
	})
}

// listPages reads the keys from one number to another in pages, and returns how many blocks were not cached.
func listPages(t *testing.T, e *Engine, from, to, page int, opt ScanOptions) (misses int64) {
	t.Helper()
	before := e.Metrics().CacheMisses
	for ; from < to; from += page {
		v, n, want := e.View(), 0, min(page, to-from)
		span := ids.Span{Start: benchKey(nil, from), End: benchKey(nil, from+want)}
		check(t, v.Scan(span, 1, opt, func([]byte, *Version) bool { n++; return true }))
		if v.Close(); n != want {
			t.Fatalf("%d keys from %d, want %d", n, from, want)
		}
	}
	return e.Metrics().CacheMisses - before
}

// TestScansSpareTheCache: whatever reads more than the cache holds adds little to it, and reads each block about once.
func TestScansSpareTheCache(t *testing.T) {
	for _, size := range []int{2000, 6000} { // in tables, and in blob files
		withScannedData(t, size, func(t *testing.T, e *Engine, keys int) {
			e.scans.capacity = 0 // as if the cache were full
			page := (1 << 20) / size
			for _, scan := range []struct {
				name string
				run  func()
			}{
				{"a list", func() { listPages(t, e, 0, keys, keys, ScanOptions{}) }},
				{"a paged list", func() { listPages(t, e, 0, keys, page, ScanOptions{}) }},
				{"a reverse list", func() { listPages(t, e, 0, keys, keys, ScanOptions{Reverse: true}) }},
				{"a snapshot", func() {
					check(t, e.Export(t.Context(), testState(7, ids.UserSpace), func([]byte) error { return nil }))
				}},
				{"a collection", func() { must(e.GC(t.Context(), ids.UserSpace, 0, 1)) }},
				{"the key index", func() { e.wantIndexed(ids.UserSpace, needValues); synctest.Wait() }},
				{"an indexed list", func() { listPages(t, e, 0, keys, keys, ScanOptions{}) }},
			} {
				before := e.Metrics()
				scan.run()
				after := e.Metrics()
				added, misses := after.CacheBytes-before.CacheBytes, after.CacheMisses-before.CacheMisses
				if added > scannedBytes/16 || misses > 2*scannedBytes/dataBlockBytes {
					t.Errorf("%s of values of %d bytes added %d KiB to the cache, and read %d blocks", scan.name, size, added>>10, misses)
				}
			}
			if indexBytes(e) == 0 {
				t.Error("the last list did not use the key index")
			}
		})
	}
}

// TestScansKeepTheWorkingSet: keys that were read before a large list are still cached after it.
func TestScansKeepTheWorkingSet(t *testing.T) {
	withScannedData(t, 6000, func(t *testing.T, e *Engine, keys int) {
		hot := keys / 4
		cold := listPages(t, e, 0, hot, 1, ScanOptions{})
		for range 3 {
			listPages(t, e, hot, keys, 200, ScanOptions{})
		}
		if misses := listPages(t, e, 0, hot, 1, ScanOptions{}); misses > cold/20 {
			t.Errorf("%d of %d blocks were evicted", misses, cold)
		}
	})
}

// TestRepeatedListsGetCached: at once if the cache has room, and otherwise gradually. Short scans never wait.
func TestRepeatedListsGetCached(t *testing.T) {
	withScannedData(t, 6000, func(t *testing.T, e *Engine, keys int) {
		n := keys / 12
		repeat := func(from, page int) (rounds int) {
			for ; listPages(t, e, from, from+n, page, ScanOptions{}) > 0 && rounds < 10; rounds++ {
				time.Sleep(scanCachePeriod)
			}
			return rounds
		}
		if rounds := repeat(0, n); rounds != 1 {
			t.Errorf("with room in the cache, %d lists missed it", rounds)
		}
		e.scans.capacity = 0
		if rounds := repeat(n, n); rounds < 3 || rounds > 5 {
			t.Errorf("with a full cache, %d lists of an eighth of it missed it", rounds)
		}
		listPages(t, e, 3*n, keys, keys, ScanOptions{}) // uses up the allowance
		if rounds := repeat(2*n, 5); rounds != 1 {
			t.Errorf("%d rounds of short scans missed the cache", rounds)
		}
	})
}

// TestUncachedScansAgainstModel: a scan returns the same wherever it changes to an uncached iterator.
func TestUncachedScansAgainstModel(t *testing.T) {
	rnd := newRand(t)
	defer threshold.Reset()
	threshold.Set("storage.scanCachePercent", 0)
	e := must(Open(Config{Dir: "data", FS: vfs.NewMem(), CacheBytes: 1 << 20, MemTableBytes: 1 << 20})) // no block stays cached
	defer e.Close()
	check(t, e.SeparateValues())
	e.filling.run, e.tidying.run = func(context.Context) {}, func(context.Context) {}
	w := &indexWorld{t: t, rnd: rnd, e: e, m: mvccModel{}, rev: 1}
	w.old = w.m.pin(e)
	defer func() { w.old.v.Close() }()
	for step := range 100 {
		threshold.Set("storage.cachedScanBytes", 1+rnd.IntN(1000))
		if w.step(); step%10 == 0 {
			check(t, e.Flush())
		}
		now := pinned{e.View(), w.m}
		for _, p := range []pinned{now, w.old} {
			if err := p.m.compareSpan(rnd, p.v, randSpan(rnd), max(1, w.rev-ids.Revision(rnd.IntN(20)))); err != nil {
				t.Fatalf("step %d: %.2000v", step, err)
			}
		}
		now.v.Close()
	}
}

// TestUncachedScanReturnsEachKeyOnce: also if its callback reads the same view.
func TestUncachedScanReturnsEachKeyOnce(t *testing.T) {
	defer threshold.Reset()
	threshold.Set("storage.scanCachePercent", 0)
	withScannedData(t, 6000, func(t *testing.T, e *Engine, keys int) {
		v := e.View()
		defer v.Close()
		for _, reverse := range []bool{false, true} {
			n := 0
			check(t, v.Scan(ids.UserSpace, 1, ScanOptions{Reverse: reverse}, func(key []byte, ver *Version) bool {
				i := n
				if n++; reverse {
					i = keys - n
				}
				same := ver.Value
				if i%100 == 0 {
					got, _, err := v.Get(benchKey(nil, 0), 1, ScanOptions{})
					check(t, err)
					same = got.Value
				}
				if !bytes.Equal(key, benchKey(nil, i)) || !bytes.Equal(ver.Value, same) {
					t.Fatalf("reverse %v: key %d is %q, or has another value", reverse, i, key)
				}
				return true
			}))
			if n != keys {
				t.Errorf("reverse %v: %d keys, want %d", reverse, n, keys)
			}
		}
	})
}

// TestUncachedIteratorOfAnotherPebble: if the unexported fields are missing or have changed, the iterator still reads.
func TestUncachedIteratorOfAnotherPebble(t *testing.T) {
	type renamed struct{ iterator }
	type retyped struct {
		iterator
		merging          *struct{ levels int }
		blobValueFetcher struct{ readerProvider string }
	}
	type lazy struct {
		iterator
		merging          *struct{ levels []int }
		blobValueFetcher struct{ readerProvider blob.ReaderProvider }
	}
	e := openTest(t, vfs.NewMem())
	defer e.Close()
	put(t, e, "a", 1, []byte("value"))
	for name, wrap := range map[string]func(iterator) iterator{
		"renamed fields": func(it iterator) iterator { return &renamed{it} },
		"other types": func(it iterator) iterator {
			return &retyped{it, &struct{ levels int }{1}, struct{ readerProvider string }{"files"}}
		},
		"unset fields": func(it iterator) iterator {
			return &lazy{it, nil, struct{ readerProvider blob.ReaderProvider }{}}
		},
	} {
		v := e.View()
		it := uncached(wrap(must(v.filtered(ids.UserSpace, 1, 1))))
		if !it.First() || !bytes.HasSuffix(must(it.ValueAndErr()), []byte("value")) {
			t.Errorf("%s: the iterator did not read the key", name)
		}
		check(t, it.Close())
		v.Close()
	}
}
