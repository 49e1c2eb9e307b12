package storage

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

var modelRuns = flag.Int("storage.runs", 1, "runs of the model tests of the key index and of blob files")

// writeKeys commits one version of each of the keys from … to-1 at a revision; tombstones if value is nil.
func writeKeys(t testing.TB, e *Engine, from, to int, rev ids.Revision, value []byte) {
	w := NewWriteSet()
	defer w.Release()
	for ; from < to; w.Reset() {
		for end := min(to, from+100); from < end; from++ {
			w.PutVersion(benchKey(nil, from), &Version{Mod: rev, Create: rev, Version: 1, Value: value, Tombstone: value == nil})
		}
		commit(t, e, false, func(b *Batch) { check(t, b.ApplyWrites(w.Bytes())) })
	}
}

// scanWork scans all keys, and returns how many it found, the iterator's steps and seeks, and the bytes of the
// blocks that it loaded.
func scanWork(t testing.TB, e *Engine, at ids.Revision, opt ScanOptions) (keys, moves int, loaded uint64) {
	v := e.View()
	defer v.Close()
	check(t, v.Scan(ids.UserSpace, at, opt, func([]byte, *Version) bool { keys++; return true }))
	it := v.cursors[0].it
	s := it.Stats()
	return keys, stepsOf(it) + s.ForwardSeekCount[0] + s.ReverseSeekCount[0], s.InternalStats.BlockBytes
}

// inBubble runs a test with an engine in virtual time, where time.Sleep lets its background work finish.
func inBubble(t *testing.T, f func(t *testing.T, e *Engine)) {
	synctest.Test(t, func(t *testing.T) {
		e := must(Open(Config{Dir: "data", FS: vfs.NewMem(), CacheBytes: 32 << 20, MemTableBytes: 4 << 20}))
		defer e.Close()
		f(t, e)
	})
}

// indexBytes returns the size of the key index, which background work changes.
func indexBytes(e *Engine) int64 {
	e.index.mu.Lock()
	defer e.index.mu.Unlock()
	return e.index.bytes
}

// TestScansSkipDeletedKeys: once a scan has met them, the cost of later ones follows the live keys, also while
// a queue moves on.
func TestScansSkipDeletedKeys(t *testing.T) {
	for _, opt := range []ScanOptions{{}, {Reverse: true}, {WithoutValue: true}} {
		inBubble(t, func(t *testing.T, e *Engine) {
			const live, round = 10, 2000
			writeKeys(t, e, 0, live, 1, []byte("v"))
			for i := range 4 {
				rev := ids.Revision(2 + 2*i)
				writeKeys(t, e, live+i*round, live+(i+1)*round, rev, []byte("v"))
				writeKeys(t, e, i*round, (i+1)*round, rev+1, nil)
				if i == 0 {
					scanWork(t, e, rev+1, opt)
				}
				time.Sleep(time.Second)
				if keys, moves, _ := scanWork(t, e, rev+1, opt); keys != live || moves > 2*live {
					t.Fatalf("%+v, round %d: %d moves for %d keys, want %d keys", opt, i, moves, keys, live)
				}
			}
			if size := indexBytes(e); size > 8<<10 {
				t.Errorf("the index keeps %d bytes for %d keys", size, live)
			}
		})
	}
}

// TestIndexingForCountsLoadsNoValues also checks that a later list of keys gets their versions, and has them indexed.
func TestIndexingForCountsLoadsNoValues(t *testing.T) {
	inBubble(t, func(t *testing.T, e *Engine) {
		const live, size = 100, 16 << 10
		check(t, e.SeparateValues())
		writeKeys(t, e, 0, live, 1, incompressible(size))
		writeKeys(t, e, live, 2000, 2, nil)
		check(t, compactAll(e))
		before := e.Metrics().CacheBytes
		scanWork(t, e, 2, ScanOptions{KeysOnly: true})
		time.Sleep(time.Second)
		keys, moves, _ := scanWork(t, e, 2, ScanOptions{KeysOnly: true})
		if loaded := e.Metrics().CacheBytes - before; keys != live || moves > 0 || loaded > live*size/10 {
			t.Errorf("a count of %d keys took %d moves, and %d bytes were loaded", keys, moves, loaded)
		}
		const all = 3 * segmentKeys // splits the segment
		writeKeys(t, e, live, all, 3, []byte("v"))
		for range 2 {
			v := e.View()
			check(t, v.Scan(ids.UserSpace, 3, ScanOptions{WithoutValue: true}, func(key []byte, ver *Version) bool {
				if ver.Version != 1 {
					t.Errorf("%q has version %d, want 1", key, ver.Version)
				}
				return !t.Failed()
			}))
			v.Close()
			time.Sleep(time.Second)
		}
		if keys, moves, _ := scanWork(t, e, 3, ScanOptions{WithoutValue: true}); keys != all || moves > 0 {
			t.Errorf("a list of %d keys took %d moves", keys, moves)
		}
	})
}

// TestKeyListsOfLargeValues: first versions without a lease are never loaded, and the others only until they are
// indexed. What the index has for one kind of scan does not falsify another.
func TestKeyListsOfLargeValues(t *testing.T) {
	const keys, size = 40, 16 << 10
	for _, want := range []Version{
		{Mod: 3, Create: 3, Version: 1},
		{Mod: 3, Create: 3, Version: 1, Lease: 7},
		{Mod: 3, Create: 2, Version: 2},
		{Mod: 3, Create: 2, Version: 2, Lease: 7},
	} {
		neverLoaded := want.Version == 1 && want.Lease == 0
		for _, tombstones := range []int{0, 2000} { // with them, every kind of scan has the span indexed
			inBubble(t, func(t *testing.T, e *Engine) {
				check(t, e.SeparateValues())
				w := NewWriteSet()
				want.Value = incompressible(size)
				for i := range keys {
					w.PutVersion(benchKey(nil, i), &want)
				}
				commit(t, e, false, func(b *Batch) { check(t, b.ApplyWrites(w.Bytes())) })
				writeKeys(t, e, keys, keys+tombstones, 3, nil)
				check(t, compactAll(e))
				before := e.Metrics().CacheBytes
				list := func(opt ScanOptions) {
					v := e.View()
					defer v.Close()
					check(t, v.Scan(ids.UserSpace, 3, opt, func(_ []byte, got *Version) bool {
						if got.Create != want.Create || got.Version != want.Version || got.Lease != want.Lease {
							t.Errorf("%+v of version %d: got %+v", opt, want.Version, got)
						}
						return !t.Failed()
					}))
				}
				scanWork(t, e, 3, ScanOptions{KeysOnly: true})
				time.Sleep(time.Second)
				list(ScanOptions{RevisionsOnly: true, Reverse: true})
				list(ScanOptions{RevisionsOnly: true})
				time.Sleep(time.Second)
				_, moves, _ := scanWork(t, e, 3, ScanOptions{RevisionsOnly: true})
				if loaded := e.Metrics().CacheBytes - before; neverLoaded && loaded > keys*size/5 || !neverLoaded && moves > 0 {
					t.Errorf("version %d, lease %d: %d bytes were loaded, and a later list took %d moves", want.Version, want.Lease, loaded, moves)
				}
				list(ScanOptions{WithoutValue: true})
			})
		}
	}
}

// TestKeyListsSkipValuesAndOldVersions also checks that the index stays within its limit, and frees memory.
func TestKeyListsSkipValuesAndOldVersions(t *testing.T) {
	inBubble(t, func(t *testing.T, e *Engine) {
		keysOnly := ScanOptions{WithoutValue: true}
		for rev := range ids.Revision(5) {
			writeKeys(t, e, 0, 1000, rev+1, make([]byte, 500))
		}
		check(t, e.Flush())
		scanWork(t, e, 5, keysOnly)
		time.Sleep(time.Second)
		writeKeys(t, e, 500, 1500, 6, []byte("v"))
		if keys, moves, loaded := scanWork(t, e, 6, keysOnly); keys != 1500 || moves > 0 || loaded > 0 {
			t.Errorf("%d keys took %d moves and %d bytes of blocks", keys, moves, loaded)
		}
		writeKeys(t, e, 0, 30000, 7, []byte("v"))
		for range 2 {
			scanWork(t, e, 7, keysOnly)
			time.Sleep(time.Second)
		}
		if size, limit := indexBytes(e), e.index.denseLimit(); size > limit || size < limit/2 {
			t.Errorf("the index has %d bytes, and its limit is %d", size, limit)
		}
		time.Sleep(indexIdle + time.Second)
		writeKeys(t, e, 0, 30000, 8, nil)
		time.Sleep(time.Second)
		if size := indexBytes(e); size > 0 {
			t.Errorf("the index keeps %d bytes that no scan uses", size)
		}
	})
}

// A small range is erased by point deletes, which the index does not see one by one.
func TestErasedKeysLeaveIndex(t *testing.T) {
	inBubble(t, func(t *testing.T, e *Engine) {
		keysOnly := ScanOptions{WithoutValue: true}
		for rev := range ids.Revision(5) {
			writeKeys(t, e, 0, 1000, rev+1, make([]byte, 500))
		}
		scanWork(t, e, 5, keysOnly)
		time.Sleep(time.Second)
		if _, moves, _ := scanWork(t, e, 5, keysOnly); moves > 0 {
			t.Fatalf("the index does not serve the scan, which took %d moves", moves)
		}
		check(t, e.EraseRange(5, 1, ids.Span{Start: benchKey(nil, 10), End: benchKey(nil, 20)}))
		if keys, _, _ := scanWork(t, e, 5, keysOnly); keys != 990 {
			t.Errorf("the scan finds %d keys, expected 990", keys)
		}
	})
}

// TestCollectedKeysLeaveTables: without any further write, the deletions of GC are compacted away.
func TestCollectedKeysLeaveTables(t *testing.T) {
	inBubble(t, func(t *testing.T, e *Engine) {
		e.filling.run = func(context.Context) {}
		writeKeys(t, e, 0, 5010, 1, []byte("v"))
		writeKeys(t, e, 0, 5000, 2, nil)
		check(t, compactAll(e))
		must(e.GC(t.Context(), ids.UserSpace, 0, 3))
		time.Sleep(10 * time.Second)
		if keys, moves, _ := scanWork(t, e, 3, ScanOptions{}); keys != 10 || moves > 30 {
			t.Errorf("%d moves for %d keys\n%s", moves, keys, e.Levels())
		}
	})
}

// pinned is a view with the model of its time.
type pinned struct {
	v *View
	m mvccModel
}

func (m mvccModel) pin(e *Engine) pinned {
	clone := mvccModel{}
	for k, versions := range m {
		clone[k] = slices.Clone(versions)
	}
	return pinned{e.View(), clone}
}

// indexWorld runs the steps of the index's background work itself, so that a seed repeats their order.
type indexWorld struct {
	t       *testing.T
	rnd     *rand.Rand
	e       *Engine
	m       mvccModel
	rev     ids.Revision
	old     pinned
	filling *indexFill
	read    *segment
}

func (w *indexWorld) step() {
	x := w.e.index
	switch n := w.rnd.IntN(100); {
	case n < 40:
		for range w.rnd.IntN(30) {
			w.rev++
			w.m.write(w.t, w.rnd, w.e, ids.UserSpace, w.rev)
		}
	case n < 45:
		w.commitSlowly()
	case n < 80 && w.filling == nil:
		w.filling = x.beginFill(randSpan(w.rnd))
	case n < 80 && w.read == nil:
		w.read = must(w.e.readSegment(w.t.Context(), w.filling.span, need(w.rnd.IntN(int(needValues)+1))))
	case n < 80:
		x.endFill(w.read, nil)
		w.filling, w.read = nil, nil
	case n < 86:
		x.tidy(w.rnd.Uint64N(x.settled.Load() + 1))
	case n < 92:
		w.old.v.Close()
		w.old = w.m.pin(w.e)
	case n < 97:
		w.deleteSpan(randSpan(w.rnd))
	case n < 98:
		check(w.t, w.e.Flush())
	default:
		w.clear(randSpan(w.rnd), n == 98)
	}
}

// commitSlowly reads while a commit is in the index and not visible yet. Its version may be an old one.
func (w *indexWorld) commitSlowly() {
	key, v := ids.UserKey(randKey(w.rnd)), Version{Mod: 1 + ids.Revision(w.rnd.Int64N(int64(2*w.rev))), Tombstone: true}
	if v.Mod = min(v.Mod, w.rev+1); w.rnd.IntN(2) == 0 {
		v = Version{Mod: v.Mod, Create: 1, Version: 1, Value: []byte("slow")}
	}
	ws, b := NewWriteSet(), w.e.NewBatch()
	defer b.Close()
	ws.PutVersion(key, &v)
	check(w.t, b.ApplyWrites(ws.Bytes()))
	ticket, _ := w.e.index.begin(b)
	w.old.v.Close()
	w.old = w.m.pin(w.e)
	w.e.index.end(ticket, b.commit(false))
	versions := append(slices.DeleteFunc(w.m[string(key)], func(o Version) bool { return o.Mod == v.Mod }), v)
	slices.SortFunc(versions, func(a, b Version) int { return int(b.Mod - a.Mod) })
	w.m[string(key)], w.rev = versions, max(w.rev, v.Mod)
}

func (w *indexWorld) deleteSpan(span ids.Span) {
	w.rev++
	d := SpanDelete{Span: span, At: w.rev, Limit: 1 + w.rnd.Int64N(100)}
	commit(w.t, w.e, false, func(b *Batch) { must(w.e.deleteSpan(d, b, 500)) })
	op := uint32(0)
	for _, k := range w.m.keys() {
		if span.Contains([]byte(k)) && !w.m[k][0].Tombstone && int64(op) < d.Limit {
			w.m.put(k, Version{Mod: w.rev, Tombstone: true, Op: op})
			op++
		}
	}
}

// clear empties a short span, by a snapshot or by the removal of its replica.
func (w *indexWorld) clear(span ids.Span, bySnapshot bool) {
	if span.End = append(slices.Clone(span.Start), 0xff); len(span.Start) < 3 {
		return
	}
	if bySnapshot {
		from := openTest(w.t, vfs.NewMem())
		defer from.Close()
		s := testState(ids.RangeID(w.rev+10), span)
		commit(w.t, from, false, func(b *Batch) { b.CreateRange(s) })
		in := must(w.e.NewImport(s.Descriptor.ID, span))
		in.smallMax = anyImportPath(w.rnd)
		check(w.t, from.Export(w.t.Context(), s, in.Add))
		check(w.t, in.Finish(s, nil))
		w.rev++
	} else if w.rnd.IntN(2) == 0 {
		check(w.t, w.e.EraseRange(5, 1, span))
	} else {
		commit(w.t, w.e, false, func(b *Batch) { b.RemoveRange(5, 1, span) })
	}
	for k := range w.m {
		if span.Contains([]byte(k)) {
			delete(w.m, k)
		}
	}
}

// TestKeyIndexAgainstModel: whatever the index holds, new and old views see exactly their own state.
//
//longtest:search -storage.runs=3
func TestKeyIndexAgainstModel(t *testing.T) {
	longtest.Skip(t)
	rnd := newRand(t)
	for range *modelRuns {
		e := must(Open(Config{Dir: "data", FS: vfs.NewMem(), CacheBytes: 1 << (20 + rnd.IntN(4)), MemTableBytes: 256 << 10}))
		e.filling.run, e.tidying.run = func(context.Context) {}, func(context.Context) {}
		w := &indexWorld{t: t, rnd: rnd, e: e, m: mvccModel{}, rev: 1}
		w.old = w.m.pin(e)
		for step := range 400 {
			w.step()
			now := pinned{e.View(), w.m}
			for _, p := range []pinned{now, w.old} {
				at := []ids.Revision{w.rev, w.rev, max(1, w.rev-ids.Revision(rnd.IntN(50))), 1 << 60}[rnd.IntN(4)]
				if err := p.m.compareSpan(rnd, p.v, randSpan(rnd), at); err != nil {
					t.Fatalf("step %d, current view %v: %.2000v", step, p.v == now.v, err)
				}
			}
			now.v.Close()
		}
		w.old.v.Close()
		check(t, e.Close())
	}
}

// TestKeyIndexUnderConcurrentQueues: scans agree with the history of their own view, while other goroutines
// write and the index fills and tidies.
func TestKeyIndexUnderConcurrentQueues(t *testing.T) {
	e := must(Open(Config{Dir: "data", FS: vfs.NewMem(), CacheBytes: 16 << 20, MemTableBytes: 1 << 20}))
	defer e.Close()
	var writers sync.WaitGroup
	ctx, done := context.WithCancel(t.Context())
	for q := range 2 {
		writers.Go(func() {
			for i := q << 20; i < q<<20+3000; i += 5 {
				writeKeys(t, e, i+700, i+705, ids.Revision(2*i+1), []byte("v"))
				writeKeys(t, e, i, i+5, ids.Revision(2*i+2), nil)
				time.Sleep(100 * time.Microsecond)
			}
		})
	}
	go func() { writers.Wait(); done() }()
	defer writers.Wait()
	for ctx.Err() == nil {
		v := e.View()
		var got, want []string
		list := func(to *[]string) func([]byte, *Version) bool {
			return func(key []byte, ver *Version) bool { *to = append(*to, fmt.Sprint(string(key), ver.Mod)); return true }
		}
		check(t, v.Scan(ids.UserSpace, 1<<60, ScanOptions{WithoutValue: true}, list(&got)))
		check(t, v.History(ids.UserSpace, 1<<60, 1<<60, list(&want)))
		if v.Close(); !slices.Equal(got, want) {
			t.Fatalf("the scan has %d keys, the view %d", len(got), len(want))
		}
	}
}
