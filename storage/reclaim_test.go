package storage

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/pontoon-kv/pontoon/internal/flow/diskio"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

// tightStore is an engine on a small disk or under a quota, with random values whose sizes it knows.
type tightStore struct {
	t        *testing.T
	e        *Engine
	config   Config
	rnd      *rand.Rand
	mem      *vfs.MemFS
	capacity int64        // of the disk; 0: unknown
	peak     atomic.Int64 // of the bytes on the disk
	foreign  atomic.Int64 // the bytes of other programs' files, and of deleted files that a snapshot retains
	snapshot sync.Map     // the sizes of the files in a snapshot of the file system, by path
	warnings *observer.ObservedLogs

	noise     []byte
	values    [][]byte // by key; nil if it is deleted
	live      int64
	revision  ids.Revision
	collected ids.Revision
}

const tightStoreBytes = 64 << 20

// withTightStore runs a test in virtual time. In the end, all keys must have their values, and the engine must be at rest.
func withTightStore(t *testing.T, capacity, quota int64, test func(t *testing.T, s *tightStore)) {
	synctest.Test(t, func(t *testing.T) {
		core, warnings := observer.New(zap.WarnLevel)
		s := &tightStore{t: t, rnd: newRand(t), mem: vfs.NewMem(), capacity: capacity, warnings: warnings, noise: incompressible(4 << 20)}
		measured := errorfs.Wrap(s.mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind == errorfs.OpFileSyncData && isTable(op.Path) {
				s.usedBytes()
			}
			if size, retained := s.snapshot.Load(op.Path); retained && op.Kind == errorfs.OpRemove {
				s.foreign.Add(size.(int64))
			}
			return nil
		}))
		s.config = Config{
			Dir: "data", FS: measured, DiskFree: s.diskFree, QuotaBytes: quota, CacheBytes: 8 << 20, Logger: zap.New(core),
		}
		s.e = must(Open(s.config))
		defer func() { check(t, s.e.Close()) }()
		check(t, s.e.Format.SeparateSmallValues())

		test(t, s)

		s.checkValues()
		s.checkAtRest()
		if capacity > 0 && s.peak.Load() > capacity {
			t.Errorf("the files took %d KiB on a disk of %d KiB", s.peak.Load()>>10, capacity>>10)
		}
		for _, entry := range warnings.FilterMessageSnippet("failed").All() {
			t.Errorf("%s: %v", entry.Message, entry.ContextMap())
		}
	})
}

func (s *tightStore) restart() {
	check(s.t, s.e.Close())
	s.e = must(Open(s.config))
}

func (s *tightStore) usedBytes() (used int64) {
	used = s.foreign.Load()
	names, _ := s.mem.List("data") // Open has not created it yet
	for _, name := range names {
		if info, err := s.mem.Stat("data/" + name); err == nil {
			used += info.Size()
		}
	}
	for peak := s.peak.Load(); used > peak && !s.peak.CompareAndSwap(peak, used); {
		peak = s.peak.Load()
	}
	return used
}

func (s *tightStore) diskFree() (free, total uint64, _ error) {
	return uint64(max(s.capacity-s.usedBytes(), 0)), uint64(s.capacity), nil
}

// full is the rule by which a node's agent starts to refuse writes, and canResume that by which it stops.
func (s *tightStore) full() bool {
	free, capacity, _ := s.diskFree()
	return free < diskio.Reserve(capacity) || s.e.quotaBytes > 0 && s.e.DataBytes() >= s.e.quotaBytes
}

func (s *tightStore) canResume() bool {
	free, capacity, _ := s.diskFree()
	withinQuota := s.e.quotaBytes == 0 || s.e.DataBytes() < diskio.DataToResume(s.e.quotaBytes)
	return free >= diskio.FreeToResume(capacity) && withinQuota
}

// set writes a value of some bytes, or a tombstone for 0.
func (s *tightStore) set(key, bytes int) {
	var value []byte
	if bytes > 0 {
		value = s.noise[s.rnd.IntN(len(s.noise)-bytes):][:bytes]
	}
	if key == len(s.values) {
		s.values = append(s.values, nil)
	}
	s.live += int64(bytes - len(s.values[key]))
	s.values[key] = value
	s.revision++
	writeKeys(s.t, s.e, key, key+1, s.revision, value)
	time.Sleep(time.Microsecond) // lets flushes and compactions keep up
}

// fill adds keys until their values take some bytes.
func (s *tightStore) fill(bytes int64, size func() int) {
	for s.live < bytes {
		s.set(len(s.values), size())
	}
}

// collect removes all history.
func (s *tightStore) collect() {
	s.revision++
	must(s.e.GC(s.t.Context(), ids.UserSpace, s.collected, s.revision))
	s.collected = s.revision
}

func (s *tightStore) deleteKeys(deleted func(key int) bool) {
	for key := range s.values {
		if deleted(key) {
			s.set(key, 0)
		}
	}
	s.collect()
}

func (s *tightStore) checkValues() {
	view := s.e.View()
	defer view.Close()
	for key, want := range s.values {
		got, _, err := view.Get(benchKey(nil, key), s.revision, ScanOptions{})
		if err != nil || !bytes.Equal(got.Value, want) {
			s.t.Fatalf("key %d has %d bytes, want %d: %v", key, len(got.Value), len(want), err)
		}
	}
}

func (s *tightStore) checkAtRest() {
	time.Sleep(10 * time.Minute)
	before := s.e.Metrics()
	time.Sleep(time.Hour)
	if after := s.e.Metrics(); after.Compactions != before.Compactions || after.Flushes != before.Flushes {
		s.t.Errorf("an idle engine keeps working\n%s", s.e.Levels())
	}
}

// copied returns the bytes that compactions write during a call.
func (s *tightStore) copied(during func()) int64 {
	before := s.e.Metrics().CompactedBytes
	during()
	return int64(s.e.Metrics().CompactedBytes - before)
}

func (s *tightStore) defragment() { check(s.t, s.e.Compact(s.t.Context())) }

// checkClean checks that the engine stores little more than the live values.
func (s *tightStore) checkClean() {
	s.t.Helper()
	const bytesPerKey = 40
	limit := s.live*103/100 + int64(len(s.values))*bytesPerKey
	if stored := s.e.DataBytes(); stored > limit {
		s.t.Errorf("%d KiB of values take %d KiB\n%s", s.live>>10, stored>>10, s.e.Levels())
	}
}

func constantSize(bytes int) func() int { return func() int { return bytes } }

// inTightPlaces runs a test under a quota, and on a small disk.
func inTightPlaces(t *testing.T, test func(t *testing.T, s *tightStore)) {
	t.Run("quota", func(t *testing.T) { withTightStore(t, 0, tightStoreBytes, test) })
	t.Run("disk", func(t *testing.T) { withTightStore(t, tightStoreBytes, 0, test) })
}

// TestOverwritesFitTightSpace overwrites and deletes values of mixed sizes, which take 80% of the space with their
// history. A moderate rate never fills the engine, and it recovers by itself from a burst that does.
//
//longtest:search
func TestOverwritesFitTightSpace(t *testing.T) {
	inTightPlaces(t, func(t *testing.T, s *tightStore) {
		const history = tightStoreBytes / 50
		sizes := []int{200, 1000, 3000, 3000, 16000, 60000}
		s.rnd.Shuffle(len(sizes), func(i, j int) { sizes[i], sizes[j] = sizes[j], sizes[i] })
		size := func() int { return sizes[s.rnd.IntN(3)] }
		const liveBytes = tightStoreBytes*80/100 - history
		s.fill(liveBytes, size)

		hotKeys := len(s.values) / []int{1, 4}[s.rnd.IntN(2)]
		churn := func(bytes int) {
			for written := 0; written < bytes; {
				next := size()
				if s.live > liveBytes {
					next = 0
				}
				s.set(s.rnd.IntN(hotKeys), next)
				written += next
			}
		}
		for second := range 25 {
			churn(history)
			if s.full() {
				t.Fatalf("full after %d s, with %d KiB of values\n%s", second, s.live>>10, s.e.Levels())
			}
			s.collect()
			time.Sleep(time.Second)
		}

		for !s.full() {
			churn(history / 4)
		}
		s.collect()
		time.Sleep(10 * time.Second)
		if !s.canResume() {
			t.Fatalf("still full, with %d KiB of values\n%s", s.live>>10, s.e.Levels())
		}
		s.defragment()
		s.checkClean()
	})
}

// TestFullEngineFreesLittleGarbage: the live data leaves only a few percent, so most of that has to be freed.
func TestFullEngineFreesLittleGarbage(t *testing.T) {
	withTightStore(t, 0, tightStoreBytes, func(t *testing.T, s *tightStore) {
		s.fill(tightStoreBytes*95/100, constantSize(16000))
		check(t, s.e.Flush())
		for !s.full() {
			s.set(s.rnd.IntN(len(s.values)), 16000)
		}
		s.collect()
		time.Sleep(10 * time.Second)
		if !s.canResume() {
			t.Errorf("still full, with %d KiB of values\n%s", s.live>>10, s.e.Levels())
		}
	})
}

// TestRoomyEngineCopiesLittle: with plenty of space, some garbage is not worth a copy. Much garbage is.
func TestRoomyEngineCopiesLittle(t *testing.T) {
	withTightStore(t, 0, 4*tightStoreBytes, func(t *testing.T, s *tightStore) {
		s.fill(tightStoreBytes/2, constantSize(16000))
		time.Sleep(time.Minute)
		copied := s.copied(func() {
			s.deleteKeys(func(key int) bool { return key%4 == 0 })
			time.Sleep(time.Minute)
		})
		if copied > s.live/10 {
			t.Errorf("copied %d KiB of %d KiB, although only a quarter was deleted", copied>>10, s.live>>10)
		}
		s.deleteKeys(func(key int) bool { return key%4 == 1 })
		time.Sleep(time.Minute)
		if stored := s.e.DataBytes(); stored > s.live*16/10 {
			t.Errorf("%d KiB of values take %d KiB", s.live>>10, stored>>10)
		}
	})
}

// TestDefragmentFullDisk follows the manual on a full disk: delete, compact, defragment.
func TestDefragmentFullDisk(t *testing.T) {
	for _, size := range []int{400, 16000} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			withTightStore(t, tightStoreBytes, 0, func(t *testing.T, s *tightStore) {
				for !s.full() {
					s.fill(s.live+128<<10, constantSize(size))
				}
				s.deleteKeys(func(key int) bool { return key*37%100 < 10 })
				s.defragment()
				s.checkClean()
			})
		})
	}
}

// TestDefragmentSkipsCleanData deletes a little at both ends of the keyspace, so that one table of deletions spans it all.
func TestDefragmentSkipsCleanData(t *testing.T) {
	for _, size := range []int{400, 16000} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			withTightStore(t, 0, tightStoreBytes, func(t *testing.T, s *tightStore) {
				s.fill(tightStoreBytes/2, constantSize(size))
				check(t, s.e.Flush())
				time.Sleep(time.Minute)
				if copied := s.copied(s.defragment); copied > 0 {
					t.Errorf("copied %d KiB without garbage", copied>>10)
				}

				edge := len(s.values) / 20
				copied := s.copied(func() {
					s.deleteKeys(func(key int) bool { return key%2 == 0 && (key < edge || key > len(s.values)-edge) })
					s.defragment()
				})
				s.checkClean()
				if copied > s.live/2 {
					t.Errorf("copied %d KiB of %d KiB, of which a tenth had garbage", copied>>10, s.live>>10)
				}
			})
		})
	}
}

// TestDefragmentOutlivesItsCaller: the callers give up at once, and the garbage is freed all the same, with one copy.
func TestDefragmentOutlivesItsCaller(t *testing.T) {
	withTightStore(t, 0, 2*tightStoreBytes, func(t *testing.T, s *tightStore) {
		s.fill(tightStoreBytes/2, constantSize(16000))
		s.deleteKeys(func(key int) bool { return key%10 == 0 })
		canceled, cancel := context.WithCancel(t.Context())
		cancel()
		copied := s.copied(func() {
			for range 3 {
				if err := s.e.Compact(canceled); !errors.Is(err, context.Canceled) {
					t.Fatalf("got %v from a canceled call", err)
				}
			}
			time.Sleep(time.Minute)
		})
		s.checkClean()
		if copied > s.live*3/2 {
			t.Errorf("copied %d KiB to rewrite %d KiB", copied>>10, s.live>>10)
		}
	})
}

// TestDefragmentUnderWrites: new garbage keeps arriving in all spans, and each is still copied about once.
func TestDefragmentUnderWrites(t *testing.T) {
	withTightStore(t, 0, 2*tightStoreBytes, func(t *testing.T, s *tightStore) {
		s.fill(tightStoreBytes/2, constantSize(16000))
		s.deleteKeys(func(key int) bool { return key%10 == 0 })
		var written int64
		copied := s.copied(func() {
			var done atomic.Bool
			var defragmenter sync.WaitGroup
			defragmenter.Go(func() {
				s.defragment()
				done.Store(true)
			})
			for rounds := 0; !done.Load(); rounds++ {
				if rounds == 1000 {
					t.Fatal("the defragmentation does not end")
				}
				for range 5 {
					s.set(s.rnd.IntN(len(s.values)), 16000)
					written += 16000
				}
				s.collect()
				time.Sleep(time.Millisecond)
			}
			defragmenter.Wait()
		})
		if stored := s.e.DataBytes(); stored > s.live+written+s.live/30 {
			t.Errorf("%d KiB of values take %d KiB, after writes of %d KiB", s.live>>10, stored>>10, written>>10)
		}
		if copied > 2*s.live {
			t.Errorf("copied %d KiB to rewrite %d KiB", copied>>10, s.live>>10)
		}
	})
}

// TestOpenViewLimitsCopies: an open view keeps all replaced files, so further steps would only fill the disk.
func TestOpenViewLimitsCopies(t *testing.T) {
	withTightStore(t, tightStoreBytes, 0, func(t *testing.T, s *tightStore) {
		s.fill(tightStoreBytes*75/100, constantSize(16000))
		check(t, s.e.Flush())
		view := s.e.View()
		s.deleteKeys(func(key int) bool { return key%2 == 0 })
		time.Sleep(time.Minute)
		if s.full() {
			t.Errorf("copies have filled the disk\n%s", s.e.Levels())
		}
		view.Close()
		time.Sleep(time.Minute)
		if stored := s.e.DataBytes(); stored > s.live*16/10 {
			t.Errorf("after the view was closed, %d KiB of values take %d KiB", s.live>>10, stored>>10)
		}
	})
}

// importRange installs a range with all keys from a snapshot, whose values stay in large tables.
func (s *tightStore) importRange(bytes int64, valueBytes int) {
	source := &tightStore{t: s.t, e: must(Open(Config{Dir: "data", FS: vfs.NewMem()})), rnd: s.rnd, noise: s.noise}
	defer source.e.Close()
	commit(s.t, source.e, true, func(b *Batch) { b.CreateRange(testState(3, ids.UserSpace)) })
	source.fill(bytes, constantSize(valueBytes))
	export := must(source.e.NewExport(3))
	defer export.Close()
	in := must(s.e.NewImport(3, ids.UserSpace))
	check(s.t, export.Send(s.t.Context(), in.Add))
	check(s.t, in.Finish(export.State, nil))
	s.values = source.values
	s.live = source.live
	s.revision = source.revision
}

// TestDefragmentAfterSnapshot: the tables of a snapshot are small enough to be rewritten on a nearly full disk.
func TestDefragmentAfterSnapshot(t *testing.T) {
	withTightStore(t, tightStoreBytes, 0, func(t *testing.T, s *tightStore) {
		s.importRange(tightStoreBytes*90/100, 16000)
		s.deleteKeys(func(key int) bool { return key%10 == 0 })
		s.defragment()
		s.checkClean()
	})
}

// TestOversizedTableIsLeftAlone: earlier releases imported tables that a small disk cannot hold twice. Rewriting one
// would fill the disk, which stops the node.
func TestOversizedTableIsLeftAlone(t *testing.T) {
	withTightStore(t, tightStoreBytes, 0, func(t *testing.T, s *tightStore) {
		s.e.capacity = unlimited
		s.importRange(tightStoreBytes*3/4, 16000)
		s.deleteKeys(func(key int) bool { return key%50 == 0 })
		if err := s.e.Compact(t.Context()); err == nil || !strings.Contains(err.Error(), "free disk space") {
			t.Errorf("got %v, want an error that asks for free space", err)
		}
	})
}

// TestKeepGarbage: an offline tool rewrites nothing unless it asks for that.
func TestKeepGarbage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := must(Open(Config{Dir: "data", FS: vfs.NewMem(), MemTableBytes: 4 << 20, KeepGarbage: true}))
		s := &tightStore{t: t, e: e, rnd: newRand(t), noise: incompressible(1 << 20)}
		defer e.Close()
		check(t, e.SeparateValues())
		s.fill(8<<20, constantSize(16000))
		check(t, e.Flush())
		s.deleteKeys(func(key int) bool { return key%10 != 0 })
		time.Sleep(time.Hour)
		if stored := e.DataBytes(); stored < 5*s.live {
			t.Errorf("only %d KiB are left", stored>>10)
		}
		s.defragment()
		s.checkClean()
	})
}

// TestDefragmentOutOfSteps: a defragmentation that has to give up does not report success, unless nothing is left to do.
func TestDefragmentOutOfSteps(t *testing.T) {
	defer threshold.Reset()
	threshold.Set("storage.stepsPerSlab", 0)
	synctest.Test(t, func(t *testing.T) {
		e := must(Open(Config{Dir: "data", FS: vfs.NewMem(), MemTableBytes: 4 << 20, KeepGarbage: true}))
		s := &tightStore{t: t, e: e, rnd: newRand(t), noise: incompressible(1 << 20)}
		defer e.Close()
		check(t, e.SeparateValues())
		s.fill(8<<20, constantSize(16000))
		check(t, e.Flush())
		if err := e.Compact(t.Context()); err != nil {
			t.Errorf("without garbage: %v", err)
		}
		s.deleteKeys(func(key int) bool { return key%2 == 0 })
		if err := e.Compact(t.Context()); !errors.Is(err, errGarbageRemains) {
			t.Errorf("with garbage: got %v, want %v", err, errGarbageRemains)
		}
	})
}

// TestSmallStepsAreNotCounted: an idle engine has one slab, in which no step frees anything. The defragmentation must get as
// far as its full-sized steps, and not blame writes.
func TestSmallStepsAreNotCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := must(Open(Config{Dir: "data", FS: vfs.NewMem(), MemTableBytes: 4 << 20, KeepGarbage: true}))
		s := &tightStore{t: t, e: e, rnd: newRand(t), noise: incompressible(1 << 20)}
		defer e.Close()
		s.fill(256<<10, constantSize(400))
		check(t, e.Flush())
		keepsGarbage := e.db.(*pebble.DB).NewSnapshot()
		defer keepsGarbage.Close()
		s.deleteKeys(func(key int) bool { return key%2 == 0 })
		if err := e.Compact(t.Context()); !errors.Is(err, errNothingFreed) {
			t.Errorf("got %v, want %v", err, errNothingFreed)
		}
	})
}

// TestSizeInUse: tombstones compress much better than the values that they delete, which must not mislead the estimate.
func TestSizeInUse(t *testing.T) {
	withTightStore(t, 0, 0, func(t *testing.T, s *tightStore) {
		s.fill(32<<20, constantSize(3000))
		check(t, s.e.Flush())
		s.deleteKeys(func(key int) bool { return key%4 == 0 })
		check(t, s.e.Flush())
		time.Sleep(time.Minute)
		total, inUse := s.e.Size()
		if total < s.live*5/4 {
			t.Fatalf("%d KiB of values take only %d KiB, so the garbage is gone", s.live>>10, total>>10)
		}
		if inUse < s.live*95/100 || inUse > s.live*105/100 {
			t.Errorf("%d KiB are in use, want about %d KiB", inUse>>10, s.live>>10)
		}
	})
}

// TestStepReachesTombstonesInGap: the deleted keys are in a higher table, and between two tables of the last level.
func TestStepReachesTombstonesInGap(t *testing.T) {
	key := func(i int) []byte { return appendVersionKey(nil, benchKey(nil, i), 1) }
	table := func(level, first, last int) tableSummary {
		return tableSummary{level: level, first: key(first), last: key(last), fileBytes: 1000}
	}
	s := new(survey)
	s.divide([]tableSummary{table(6, 0, 10), table(6, 50, 60), table(5, 20, 55), table(4, 30, 52)})
	s.spread(key(30), key(30), func(to *slab, _ float64) { to.unused += 1000 })
	st := s.plan(demand{ratio: cleanRatio}, space{spare: unlimited, free: unlimited, memTable: 1000})
	if st == nil || !bytes.Equal(st.last, key(30)) || !bytes.Equal(st.next, key(50)) {
		t.Errorf("the step does not end at the tombstones: %+v", st)
	}
}

// TestStepStaysWithinItsSpan: a small table above the last level spans all keys, as a flush of scattered writes does.
func TestStepStaysWithinItsSpan(t *testing.T) {
	withTightStore(t, 0, tightStoreBytes, func(t *testing.T, s *tightStore) {
		s.fill(tightStoreBytes/2, constantSize(16000))
		check(t, compactAll(s.e))
		time.Sleep(time.Minute)
		s.set(0, 16000)
		s.set(len(s.values)-1, 16000)

		found := must((&surveyor{e: s.e}).survey(nil))
		middle := len(found.slabs) / 2
		st := found.stepOver(middle, middle+2)
		copied := s.copied(func() { check(t, s.e.reclaimer.rewriter.run(t.Context(), st)) })
		if copied < st.live*9/10 || copied > st.live*3/2 {
			t.Errorf("copied %d KiB to rewrite %d KiB\n%s", copied>>10, st.live>>10, s.e.Levels())
		}
	})
}

// TestLoadDoesNotFillRoomyDisk: keys in random order make compactions copy values, which must not take the node's room.
func TestLoadDoesNotFillRoomyDisk(t *testing.T) {
	inTightPlaces(t, func(t *testing.T, s *tightStore) {
		const valueBytes = 16000
		s.values = make([][]byte, tightStoreBytes*3/4/valueBytes)
		for n, key := range s.rnd.Perm(len(s.values)) {
			s.set(key, valueBytes)
			if n%64 > 0 {
				continue
			}
			time.Sleep(time.Second / 4)
			if s.full() {
				t.Fatalf("full with %d KiB of values\n%s", s.live>>10, s.e.Levels())
			}
		}
	})
}
