package storage

import (
	"errors"
	"runtime"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/testing/diskmodel"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/storagetest"
)

// keyedValue is the value of a range's n-th record of state by user key.
func (w *damageWorld) keyedValue(r ids.RangeID, n int) []byte { return w.value(r, n, 100) }

// addKeyed gives ranges state by user key of the first and last kind, in a new table. That table encloses the ones that
// a snapshot of range 5 ingests beside its data, so Pebble reads it to choose their levels.
func (w *damageWorld) addKeyed(ranges ...ids.RangeID) {
	s := NewWriteSet()
	defer s.Release()
	for _, r := range ranges {
		for n := range damageKeys {
			s.PutKeyed(1, ids.UserKey([]byte(damageKey(r, n))), nil, w.keyedValue(r, n))
		}
		s.PutKeyed(KeyedKindMax, ids.UserKey([]byte(damageKey(r, 0))), nil, nil)
	}
	commit(w.t, w.e, true, func(b *Batch) { check(w.t, b.ApplyWrites(s.Bytes())) })
	check(w.t, w.e.Flush())
}

// queueIngests writes to range 5, so that Pebble queues its snapshot behind the memtable.
func (w *damageWorld) queueIngests() { put(w.t, w.e, damageKey(5, 0), 3, w.value(5, 0, 3)) }

func TestIngestMeetsDamage(t *testing.T) {
	for name, c := range map[string]struct {
		received bool // the snapshot has state by user key, and does not only delete it
		corrupt  ids.RangeID
		n        int
		fails    bool
	}{
		"deleted state":  {false, 5, 0, true},
		"received state": {true, 5, 0, true},
		"other block":    {true, 3, 20, false},
	} {
		t.Run(name, func(t *testing.T) {
			withDamageWorld(t, 600, func(t *testing.T, w *damageWorld) {
				w.addKeyed(damageRanges...)
				if c.received {
					_, w.snapshots[5] = exportAll(t, w.e, 5)
				}
				must(w.corrupt(w.keyedValue(c.corrupt, c.n), inValue))
				w.queueIngests()
				if err := w.install(); (err != nil) != c.fails || c.fails && !ids.Retryable(err) {
					t.Fatalf("snapshot: %v", err)
				}
				check(t, w.e.Flush())
				if synctest.Wait(); c.fails {
					if !slices.Contains(w.affected(), 5) {
						t.Fatalf("%v are affected", w.affected())
					}
					w.replace(func() {})
				}
			})
		})
	}
}

// TestQueuedIngestMeetsDamage: the bit flips after checkEdges. The repair would wait for the flush, which fails until the repair.
func TestQueuedIngestMeetsDamage(t *testing.T) {
	withDamageWorld(t, 600, func(t *testing.T, w *damageWorld) {
		w.addKeyed(damageRanges...)
		must(w.corrupt(w.keyedValue(5, 0), inValue))
		w.queueIngests()
		i := must(w.receive(5))
		check(t, errors.Join(i.endKind(), i.deleteKeyed(i.span)))
		_ = dbOf(w.e).Ingest(t.Context(), i.paths)
		for w.e.Err() == nil && !w.e.Damage.pending() {
			runtime.Gosched() // the retries of the flush stop virtual time
		}
		if err := w.e.Err(); !isCorrupt(err) {
			t.Errorf("the engine's error is %v", err)
		}
	})
}

// TestUnreadableQueuedIngest: a table becomes unreadable after checkEdges, and still is at the next start, which replays
// the snapshot. The test runs in real time, because it leaves a goroutine of Pebble halted.
func TestUnreadableQueuedIngest(t *testing.T) {
	var (
		sector   atomic.Pointer[diskmodel.Read] // the flush's first read
		failures atomic.Int64                   // that are left, so that a call that waits for the flush returns too
	)
	const failuresMax = 100_000
	disk := storagetest.NewCrashFS(nil)
	faulty := func() vfs.FS {
		failures.Store(failuresMax)
		return diskmodel.FailReads(disk, func(r diskmodel.Read) error {
			if r.Bytes > 0 && calledBy(".(*DB).runIngestFlush") {
				sector.CompareAndSwap(nil, &r)
			}
			if s := sector.Load(); s != nil && r.Covers(s.Path, s.Offset) && failures.Add(-1) >= 0 {
				return syscall.EIO
			}
			return nil
		})
	}
	w := &damageWorld{t: t, e: openTest(t, disk), size: 600, snapshots: map[ids.RangeID][][]byte{}}
	check(t, w.e.Damage.Enable())
	commit(t, w.e, true, func(b *Batch) { b.CreateRange(damageState(5)) })
	_, w.snapshots[5] = exportAll(t, w.e, 5)
	w.addKeyed(4, 6)
	check(t, w.e.Close()) // so that no block is cached

	w.e = openTest(t, faulty())
	w.queueIngests()
	_ = w.install() // the flush may have failed by now
	if err := w.e.Flush(); !errors.Is(err, syscall.EIO) || failures.Load() <= 0 {
		t.Fatalf("Flush returned %v with %d failures left", err, failures.Load())
	}
	_ = w.e.Close()

	if _, err := Open(testConfig(faulty())); !errors.Is(err, syscall.EIO) || failures.Load() <= 0 {
		t.Fatalf("Open returned %v with %d failures left", err, failures.Load())
	}

	w.e = openTest(t, disk.Crash(0, nil)) // the disk is fixed
	v := w.e.View()
	defer v.Close()
	if _, found, err := v.Get(ids.UserKey([]byte(damageKey(5, 0))), 3, ScanOptions{}); found || err != nil {
		t.Errorf("the snapshot has not replaced the range's key: %v", err)
	}
}
