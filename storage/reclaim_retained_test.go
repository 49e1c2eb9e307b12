package storage

import (
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/diskio"
)

// addGarbage fills a quarter of tightStoreBytes, and deletes too little of it for the background work.
func (s *tightStore) addGarbage(deleted func(key int) bool) {
	s.fill(tightStoreBytes/4, constantSize(16000))
	check(s.t, s.e.Flush())
	s.deleteKeys(deleted)
	check(s.t, s.e.Flush())
	s.follow(time.Minute)
}

func everyFifth(key int) bool { return key%5 == 0 }

// TestDefragmentationUnderSnapshot: it fails, and loses little space. It succeeds once the snapshot is gone.
func TestDefragmentationUnderSnapshot(t *testing.T) {
	const diskBytes = 4 * tightStoreBytes
	for name, c := range map[string]struct {
		quota   int64
		deleted func(key int) bool
	}{
		"quota":     {tightStoreBytes, everyFifth},
		"no quota":  {0, everyFifth},
		"few steps": {tightStoreBytes, func(key int) bool { return key < 40 && everyFifth(key) }},
	} {
		t.Run(name, func(t *testing.T) {
			withTightStore(t, diskBytes, c.quota, func(t *testing.T, s *tightStore) {
				s.addGarbage(c.deleted)
				removeSnapshot := s.takeSnapshot()
				before := s.free()
				if err := s.e.Compact(t.Context()); !errors.Is(err, errFilesRetained) {
					t.Errorf("the defragmentation returns %v, want %v", err, errFilesRetained)
				}
				if lost := before - s.free(); lost > s.live/3 {
					t.Errorf("it took %d KiB, for %d KiB of values", lost>>10, s.live>>10)
				}

				removeSnapshot()
				s.defragment()
				s.checkClean()
			})
		})
	}
}

// TestDefragmentationWithoutSnapshot: space that arrives late, or that another program takes, does not make it fail.
func TestDefragmentationWithoutSnapshot(t *testing.T) {
	for name, eachSecond := range map[string]func(s *tightStore, second int){
		"late space": func(s *tightStore, second int) {
			if second%30 == 0 {
				s.foreign.Store(0)
				s.takeSnapshot()
			}
		},
		"another program": func(s *tightStore, _ int) { s.foreign.Add(256 << 10) },
	} {
		t.Run(name, func(t *testing.T) {
			withTightStore(t, 4*tightStoreBytes, tightStoreBytes, func(t *testing.T, s *tightStore) {
				s.addGarbage(everyFifth)
				var disk sync.WaitGroup
				disk.Go(func() {
					for second := range 120 {
						eachSecond(s, second)
						time.Sleep(time.Second)
					}
				})
				time.Sleep(time.Millisecond)
				s.defragment()
				s.checkClean()
				disk.Wait()
			})
		})
	}
}

// TestRestartsKeepReserve: a full node under a snapshot is restarted more often than its pauses would allow a warning.
func TestRestartsKeepReserve(t *testing.T) {
	withTightStore(t, tightStoreBytes, 0, func(t *testing.T, s *tightStore) {
		reserve := int64(diskio.Reserve(tightStoreBytes))
		s.fill(tightStoreBytes/2, constantSize(16000))
		check(t, s.e.Flush())
		s.deleteKeys(everyFifth)
		s.follow(time.Minute)
		s.restart() // which frees the WALs
		removeSnapshot := s.takeSnapshot()
		s.leaveFree(reserve)
		for range 12 {
			s.follow(10 * time.Second)
			s.restart()
		}
		if !s.e.FilesRetained() {
			t.Error("the retained files are not reported")
		}
		s.follow(10 * time.Minute)
		if free := s.free(); free < reserve*45/100 { // the estimate of a probe's size is not exact
			t.Errorf("%d KiB are left of a reserve of %d KiB", free>>10, reserve>>10)
		}

		removeSnapshot()
		s.restart()
		s.follow(10 * time.Second)
		if s.e.FilesRetained() || s.e.reclaimer.retention.active() != nil {
			t.Error("the files still count as retained without the snapshot")
		}
	})
}

// TestOneSuspectStepStopsNothing: another program has taken most of the reserve, and its last write has coincided with a
// step. The node must still free its garbage.
func TestOneSuspectStepStopsNothing(t *testing.T) {
	withTightStore(t, tightStoreBytes, 0, func(t *testing.T, s *tightStore) {
		s.addGarbage(everyFifth)
		s.restart() // which frees the WALs
		s.follow(time.Minute)
		s.leaveFree(int64(diskio.Reserve(tightStoreBytes)) * 2 / 5)
		before := s.e.measureUsage()
		before.free += tightStoreBytes
		before.deleted -= tightStoreBytes
		s.e.reclaimer.retention.judge(before, s.e.measureUsage(), 0)
		if s.e.reclaimer.retention.active() == nil {
			t.Fatal("the step is not suspect")
		}
		s.follow(time.Minute)
		if !s.canResume() {
			t.Errorf("%d KiB are free, and %d KiB of values take %d KiB", s.free()>>10, s.live>>10, s.e.DataBytes()>>10)
		}
	})
}
