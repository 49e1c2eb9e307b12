package storage

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/pontoon-kv/pontoon/internal/flow/diskio"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// A dataShape describes keys and their values.
type dataShape struct {
	prefixBytes, randomBytes int // of a key; without random bytes, the keys are numbered
	valueBytes               int
	overwrites               int
	leased                   bool
}

// shapedWriter adds keys of a shape to an engine.
type shapedWriter struct {
	dataShape
	t        *testing.T
	e        *Engine
	rnd      *rand.Rand
	keys     int64
	revision ids.Revision
}

func (w *shapedWriter) appendRandom(b []byte, count int) []byte {
	for range count {
		b = append(b, byte(w.rnd.Uint32()))
	}
	return b
}

// write adds keys in one batch of about 16 KiB.
func (w *shapedWriter) write() {
	writes := NewWriteSet()
	defer writes.Release()
	for len(writes.Bytes()) < 16<<10 {
		key := w.appendRandom(bytes.Repeat([]byte("p"), w.prefixBytes), w.randomBytes)
		if w.randomBytes == 0 {
			key = fmt.Appendf(key, "%09d", w.keys)
		}
		key = ids.UserKey(key)
		w.keys++
		for range 1 + w.overwrites {
			w.revision++
			v := Version{Mod: w.revision, Create: w.revision, Version: 1, Value: w.appendRandom(nil, w.valueBytes)}
			if w.leased {
				v.Lease = 7
				writes.PutKeyed(KeyedLeaseKey, key, nil, []byte{8, 7})
			}
			writes.PutVersion(key, &v)
		}
	}
	commit(w.t, w.e, false, func(b *Batch) { check(w.t, b.ApplyWrites(writes.Bytes())) })
	time.Sleep(time.Millisecond) // lets flushes and compactions keep up
}

func (w *shapedWriter) deleteAll() {
	w.revision++
	commit(w.t, w.e, false, func(b *Batch) {
		if deleted := must(w.e.DeleteSpan(SpanDelete{Span: ids.UserSpace, At: w.revision}, b)); deleted.Keys != w.keys {
			w.t.Fatalf("deleted %d of %d keys", deleted.Keys, w.keys)
		}
	})
	w.keys = 0
}

// TestCostOfDeletion compares the estimate with what a deletion writes.
func TestCostOfDeletion(t *testing.T) {
	for name, shape := range map[string]dataShape{
		"empty values":     {randomBytes: 16},
		"numbered keys":    {prefixBytes: 20},
		"long prefixes":    {prefixBytes: 1000, randomBytes: 8},
		"long keys":        {randomBytes: 1000},
		"small values":     {prefixBytes: 10, randomBytes: 18, valueBytes: 200},
		"separated values": {randomBytes: 100, valueBytes: 600},
		"overwritten keys": {randomBytes: 100, overwrites: 4},
		"leased keys":      {randomBytes: 40, leased: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				e := must(Open(Config{Dir: "data", FS: vfs.NewMem(), KeepGarbage: true}))
				defer e.Close()
				check(t, e.Format.SeparateSmallValues())
				w := &shapedWriter{dataShape: shape, t: t, e: e, rnd: newRand(t)}
				for w.keys < 20_000 && e.Written() < 10<<20 {
					w.write()
				}
				check(t, compactAll(e))
				synctest.Wait()
				e.FollowSpace(w.keys)
				cost := e.Deletion.Bytes() + smallDeletionBytes
				if ofSpan := e.Deletion.SpanBytes(ids.UserSpace, w.keys); ofSpan > cost || ofSpan < cost/3 {
					t.Errorf("the span with all keys costs %d KiB of %d KiB", ofSpan>>10, cost>>10)
				}

				before := e.Metrics().FlushedBytes
				w.deleteAll()
				check(t, e.Flush())
				written := int64(e.Metrics().FlushedBytes - before)
				t.Logf("estimated %d KiB, written %d KiB", cost>>10, written>>10)
				if cost < written || cost > 4*written {
					t.Errorf("the estimate is %d KiB, but the deletion has written %d KiB", cost>>10, written>>10)
				}

				synctest.Wait()
				e.FollowSpace(0)
				if cost := e.Deletion.Bytes(); cost > 0 {
					t.Errorf("tombstones and history cost %d KiB", cost>>10)
				}
			})
		})
	}
}

// TestDeletionReserve: the cost counts only once it is reserved, and then also after a restart.
func TestDeletionReserve(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const capacity = 100 << 20
		var disk uint64 = capacity / 2
		cfg := Config{Dir: "data", FS: vfs.NewMem(), DiskFree: func() (uint64, uint64, error) { return disk, capacity, nil }}
		w := &shapedWriter{randomBytes: 500, t: t, e: must(Open(cfg)), rnd: newRand(t)}
		defer func() { check(t, w.e.Close()) }()
		for w.keys < 2000 {
			w.write()
		}
		check(t, w.e.Flush())
		reserved := func() int64 {
			time.Sleep(time.Minute)
			w.e.FollowSpace(w.keys)
			free, _, _ := w.e.DiskFree()
			return int64(disk - free)
		}
		if got := reserved(); got != 0 || w.e.Deletion.Bytes() < 900<<10 {
			t.Errorf("%d bytes are reserved for a cost of %d, want none for about 1 MB", got, w.e.Deletion.Bytes())
		}

		check(t, w.e.Deletion.Reserve())
		check(t, w.e.Close())
		w.e = must(Open(cfg))
		if got := reserved(); got < 900<<10 || w.e.Deletion.LacksBytes() != 0 {
			t.Errorf("after a restart, %d bytes are reserved, and %d are missing", got, w.e.Deletion.LacksBytes())
		}

		disk = 0
		w.e.FollowSpace(w.keys)
		lacks := w.e.Deletion.LacksBytes()
		if lacks < w.e.Deletion.Bytes() {
			t.Errorf("only %d bytes are missing on a disk without free space", lacks)
		}
		disk = uint64(lacks)
		w.e.FollowSpace(w.keys)
		if lacks := w.e.Deletion.LacksBytes(); lacks != 0 {
			t.Errorf("%d bytes are still missing", lacks)
		}
	})
}

// TestCostOfDeletionAfterRestart: the first measurement includes all tables, although their statistics load slowly.
func TestCostOfDeletionAfterRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := Config{Dir: "data", FS: vfs.NewMem(), KeepGarbage: true}
		w := &shapedWriter{randomBytes: 500, t: t, e: must(Open(cfg)), rnd: newRand(t)}
		for w.keys < 2000 {
			w.write()
		}
		check(t, compactAll(w.e))
		check(t, w.e.Close())

		cfg.FS = errorfs.Wrap(cfg.FS, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind == errorfs.OpFileReadAt && isTable(op.Path) && calledBy("collectTableStats") {
				time.Sleep(100 * time.Millisecond)
			}
			return nil
		}))
		e := must(Open(cfg))
		defer e.Close()
		e.FollowSpace(w.keys)
		if cost := e.Deletion.Bytes(); cost < 900<<10 {
			t.Errorf("the cost is %d bytes, want about 1 MB", cost)
		}
	})
}

// TestFullDiskIsEmptied fills a disk until the node would reject puts. The files must then fit on it while all keys are
// deleted and collected.
func TestFullDiskIsEmptied(t *testing.T) {
	longtest.Skip(t)
	for name, shape := range map[string]dataShape{
		"empty values": {randomBytes: 60},
		"long keys":    {randomBytes: 1000},
		"leased keys":  {randomBytes: 100, valueBytes: 50, leased: true},
	} {
		t.Run(name, func(t *testing.T) {
			withTightStore(t, tightStoreBytes, 0, func(t *testing.T, s *tightStore) {
				check(t, s.e.Deletion.Reserve())
				w := &shapedWriter{dataShape: shape, t: t, e: s.e, rnd: s.rnd}
				free := func() uint64 {
					s.e.FollowSpace(w.keys)
					free, _, _ := s.e.DiskFree()
					return free
				}
				for refusals := 0; refusals < 5; {
					if free() < diskio.Reserve(tightStoreBytes) {
						refusals++
						time.Sleep(10 * time.Second)
						continue
					}
					for range 10 {
						w.write()
					}
				}
				if used := s.usedBytes(); used < tightStoreBytes/3 {
					t.Errorf("full with only %d KiB on the disk", used>>10)
				}

				w.deleteAll()
				free()
				must(s.e.GC(t.Context(), ids.UserSpace, 0, w.revision+1))
				time.Sleep(time.Minute)
				t.Logf("the files took at most %d%% of the disk", 100*s.peak.Load()/tightStoreBytes)
				if left := free(); left < tightStoreBytes*3/4 {
					t.Errorf("only %d KiB are free\n%s", left>>10, s.e.Levels())
				}
			})
		})
	}
}
