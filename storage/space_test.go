package storage

import (
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/pontoon-kv/pontoon/internal/flow/diskio"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// follow measures the space once a second, as a node's agent does.
func (s *tightStore) follow(d time.Duration) {
	for range d / time.Second {
		s.e.FollowSpace(int64(len(s.values)))
		time.Sleep(time.Second)
	}
}

func (s *tightStore) free() int64 { return s.capacity - s.usedBytes() }

// leaveFree lets another program fill the disk.
func (s *tightStore) leaveFree(bytes int64) { s.foreign.Add(s.free() - bytes) }

// takeSnapshot makes the present tables and blob files keep their space when they are deleted.
func (s *tightStore) takeSnapshot() (remove func()) {
	before := s.foreign.Load()
	for _, name := range must(s.mem.List("data")) {
		if path := "data/" + name; isTable(path) {
			s.snapshot.Store(path, must(s.mem.Stat(path)).Size())
		}
	}
	return func() {
		s.snapshot.Clear()
		s.foreign.Store(before)
	}
}

// TestIdleEngineFollowsDisk: another program takes the free space of an engine that has garbage.
func TestIdleEngineFollowsDisk(t *testing.T) {
	withTightStore(t, tightStoreBytes, 0, func(t *testing.T, s *tightStore) {
		s.fill(tightStoreBytes/3, constantSize(16000))
		check(t, s.e.Flush())
		s.deleteKeys(func(key int) bool { return key%4 == 0 })
		s.follow(time.Minute)
		if copied := s.copied(func() { s.follow(time.Minute) }); copied > 0 || s.e.DataBytes() < s.live*5/4 {
			t.Fatalf("with plenty of space, %d KiB were copied\n%s", copied>>10, s.e.Levels())
		}
		s.leaveFree(int64(diskio.Reserve(tightStoreBytes)) * 3 / 4)
		s.follow(3 * time.Second)
		if !s.canResume() || s.e.DataBytes() > s.live*5/4 {
			t.Errorf("%d KiB are free, and %d KiB of values take %d KiB", s.free()>>10, s.live>>10, s.e.DataBytes()>>10)
		}
	})
}

// TestFullEngineFreesItsWALs: WALs are kept for reuse only while there is room.
func TestFullEngineFreesItsWALs(t *testing.T) {
	withTightStore(t, tightStoreBytes, 0, func(t *testing.T, s *tightStore) {
		s.fill(tightStoreBytes/8, constantSize(16000))
		s.follow(time.Minute)
		logs := s.e.walFileBytes()
		if logs < s.e.memTableBytes() {
			t.Fatalf("with plenty of space, only %d KiB of WALs are kept", logs>>10)
		}
		s.leaveFree(int64(diskio.Reserve(tightStoreBytes)) - 1)
		s.follow(3 * time.Second)
		if left := s.e.walFileBytes(); !s.canResume() || left > logs/10 {
			t.Errorf("%d of %d KiB of WALs are left, and %d KiB are free", left>>10, logs>>10, s.free()>>10)
		}
	})
}

// TestWALsAreNotPreallocated needs real files, because Pebble preallocates no others.
func TestWALsAreNotPreallocated(t *testing.T) {
	fs := errorfs.Wrap(vfs.Default, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFilePreallocate {
			t.Errorf("%s is preallocated", op.Path)
		}
		return nil
	}))
	e := must(Open(Config{Dir: t.TempDir(), FS: fs}))
	for range 3 {
		check(t, e.SetNodeValue("name", []byte("value")))
	}
	check(t, e.Close())
}

// TestSnapshotStopsRewrites: while deleted files keep their space, copies would only fill the disk.
func TestSnapshotStopsRewrites(t *testing.T) {
	withTightStore(t, tightStoreBytes, 0, func(t *testing.T, s *tightStore) {
		s.fill(tightStoreBytes*70/100, constantSize(16000))
		check(t, s.e.Flush())
		s.follow(time.Minute)
		removeSnapshot := s.takeSnapshot()
		before := s.free()
		s.deleteKeys(func(key int) bool { return key%2 == 0 })
		s.follow(10 * time.Minute)
		// The step that reveals the snapshot can have the full size. Each of the probes after it copies half a table.
		const probes, probeBytes = 10, 1 << 19
		allowed := (stepMemTables+1)*s.e.memTableBytes() + probes*probeBytes
		if lost := before - s.free(); lost > allowed || !s.e.FilesRetained() {
			t.Errorf("rewrites took %d of %d KiB; reported: %v", lost>>10, before>>10, s.e.FilesRetained())
		}
		if err := s.e.Compact(t.Context()); !errors.Is(err, errFilesRetained) {
			t.Errorf("a defragmentation returns %v, want %v", err, errFilesRetained)
		}

		removeSnapshot()
		s.follow(30 * time.Second)
		if stored := s.e.DataBytes(); stored > s.live*16/10 || s.e.FilesRetained() {
			t.Errorf("without the snapshot, %d KiB of values take %d KiB; reported: %v", s.live>>10, stored>>10, s.e.FilesRetained())
		}
	})
}

// TestSnapshotAboveQuota: the quota was lowered far below the data. Rewrites help with that even under a snapshot, but they
// must stop before the disk runs out.
func TestSnapshotAboveQuota(t *testing.T) {
	for name, c := range map[string]struct {
		diskBytes int64
		stops     bool
	}{
		"small disk": {tightStoreBytes, true},
		"large disk": {4 * tightStoreBytes, false},
	} {
		t.Run(name, func(t *testing.T) {
			withTightStore(t, c.diskBytes, tightStoreBytes/4, func(t *testing.T, s *tightStore) {
				s.fill(tightStoreBytes*70/100, constantSize(16000))
				check(t, s.e.Flush())
				s.follow(time.Minute)
				removeSnapshot := s.takeSnapshot()
				defer removeSnapshot()
				s.deleteKeys(func(key int) bool { return key%2 == 0 })
				s.follow(5 * time.Second)

				stopped := s.e.reclaimer.retention.active() != nil
				if stopped != c.stops || s.free() < int64(diskio.Reserve(tightStoreBytes))/2 {
					t.Errorf("%d KiB are still free; stopped: %v", s.free()>>10, stopped)
				}
				if stored := s.e.DataBytes(); !c.stops && stored > s.live*11/10 {
					t.Errorf("%d KiB of values take %d KiB", s.live>>10, stored>>10)
				}
			})
		})
	}
}

// TestSnapshotBesideReaders: views keep the files of each step until it has ended, so no step sees their deletion. The
// reclaimer must notice a snapshot all the same, and must not mistake the views for one.
func TestSnapshotBesideReaders(t *testing.T) {
	for name, hasSnapshot := range map[string]bool{"snapshot": true, "no snapshot": false} {
		t.Run(name, func(t *testing.T) {
			withTightStore(t, tightStoreBytes, 0, func(t *testing.T, s *tightStore) {
				s.fill(tightStoreBytes*70/100, constantSize(16000))
				check(t, s.e.Flush())
				s.follow(time.Minute)
				if hasSnapshot {
					removeSnapshot := s.takeSnapshot()
					defer removeSnapshot()
				}
				before := s.free()
				s.deleteKeys(func(key int) bool { return key%2 == 0 })
				s.followBesideViews(3*time.Minute, 10*time.Second)

				if s.full() || s.e.FilesRetained() != hasSnapshot {
					t.Errorf("%d of %d KiB are still free; reported: %v", s.free()>>10, before>>10, s.e.FilesRetained())
				}
				if stored := s.e.DataBytes(); !hasSnapshot && stored > s.live*16/10 {
					t.Errorf("%d KiB of values take %d KiB", s.live>>10, stored>>10)
				}
			})
		})
	}
}

// TestProbeWaitsForView: a snapshot was found and has been removed, but the engine cannot know that before a step. A view
// delays that step's verdict. Neither the background work nor a defragmentation may give up meanwhile.
func TestProbeWaitsForView(t *testing.T) {
	for name, defragments := range map[string]bool{"background": false, "defragmentation": true} {
		t.Run(name, func(t *testing.T) {
			withTightStore(t, tightStoreBytes, 0, func(t *testing.T, s *tightStore) {
				s.fill(tightStoreBytes*70/100, constantSize(16000))
				check(t, s.e.Flush())
				s.follow(time.Minute)
				s.e.reclaimer.retention.current.Store(&retention{
					Bytes: tightStoreBytes, WithoutOwn: tightStoreBytes, Halvings: probeHalvings, Pause: time.Hour, Idle: true,
				})
				s.deleteKeys(func(key int) bool { return key%2 == 0 })
				var reader sync.WaitGroup
				reader.Go(func() { s.followBesideViews(time.Minute, 10*time.Second) })
				if defragments {
					if err := s.e.Compact(t.Context()); err != nil {
						t.Errorf("the defragmentation failed: %v", err)
					}
				}
				reader.Wait()
				s.follow(time.Minute)
				if stored := s.e.DataBytes(); stored > s.live*16/10 {
					t.Errorf("%d KiB of values take %d KiB", s.live>>10, stored>>10)
				}
			})
		})
	}
}

// TestOneProbeAtATime: while a view keeps the files of a probe, further ones would copy without learning anything.
func TestOneProbeAtATime(t *testing.T) {
	withTightStore(t, tightStoreBytes, 0, func(t *testing.T, s *tightStore) {
		s.fill(tightStoreBytes*70/100, constantSize(16000))
		check(t, s.e.Flush())
		s.follow(time.Minute)
		removeSnapshot := s.takeSnapshot()
		defer removeSnapshot()
		s.deleteKeys(func(key int) bool { return key%2 == 0 })
		s.follow(20 * time.Second)

		before := s.free()
		s.followBesideViews(5*time.Minute, 5*time.Minute)
		const oneProbe = 1 << 20 // it copies the live half of a table of this size
		if lost := before - s.free(); lost > oneProbe {
			t.Errorf("probes took %d KiB, want at most %d", lost>>10, oneProbe>>10)
		}
	})
}

// followBesideViews is follow while one view after the other is open, each for the given time.
func (s *tightStore) followBesideViews(d, each time.Duration) {
	for range d / each {
		view := s.e.View()
		_, _, err := view.Get(benchKey(nil, 1), s.revision, ScanOptions{})
		check(s.t, err)
		s.follow(each)
		view.Close()
		synctest.Wait() // until its files are deleted
	}
}

// TestRetentionNeedsEvidence: only a step whose deleted files show up as others' usage stops the reclaimer.
func TestRetentionNeedsEvidence(t *testing.T) {
	before := diskUsage{free: 1000, own: 1000}
	for name, c := range map[string]struct { // each step copies 50 bytes, and deletes 100
		free     int64
		retained bool
	}{
		"the space is freed":              {1050, false},
		"a snapshot retains it":           {950, true},
		"another program writes a little": {1020, false},
		"another program writes much":     {500, false},
		"the free space never changes":    {1000, false},
	} {
		var d retentionDetector
		d.judge(before, diskUsage{free: c.free, own: 950, deleted: 100}, 10)
		if got := d.current.Load() != nil; got != c.retained {
			t.Errorf("%s: retained is %v", name, got)
		}
	}
}

// TestCollectionWaitsOnFullDisk: while no compaction runs, a collection frees nothing, so it must not use up the rest of
// the disk. With room, it does not wait.
func TestCollectionWaitsOnFullDisk(t *testing.T) {
	for name, full := range map[string]bool{"full": true, "with room": false} {
		t.Run(name, func(t *testing.T) {
			withTightStore(t, tightStoreBytes, 0, func(t *testing.T, s *tightStore) {
				w := &shapedWriter{randomBytes: 500, t: t, e: s.e, rnd: s.rnd}
				for s.usedBytes() < tightStoreBytes/8 {
					w.write()
				}
				w.deleteAll()
				check(t, compactAll(s.e))
				if full {
					s.leaveFree(tightStoreBytes / 16)
					check(t, s.e.Compact(t.Context())) // frees the WALs
					s.leaveFree(int64(diskio.Reserve(tightStoreBytes)) - 1)
				}
				s.e.compactions.mu.Lock()
				s.e.compactions.held = true
				s.e.compactions.mu.Unlock()
				var done atomic.Bool
				go func() {
					must(s.e.GC(t.Context(), ids.UserSpace, 0, w.revision+1))
					done.Store(true)
				}()
				s.follow(30 * time.Second)
				if done.Load() == full {
					t.Errorf("the collection has ended: %v, with %d KiB free", done.Load(), s.free()>>10)
				}
				s.e.compactions.release()
				s.follow(time.Minute)
				synctest.Wait()
				if left := s.e.DataBytes(); !done.Load() || left > tightStoreBytes/64 {
					t.Errorf("the collection has ended: %v, and %d KiB are left", done.Load(), left>>10)
				}
			})
		})
	}
}
