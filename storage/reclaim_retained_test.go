package storage

import (
	"errors"
	"sync"
	"sync/atomic"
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

// TestDefragmentationBesideLargeWrite: early on, another program writes about as much as all steps together replace.
func TestDefragmentationBesideLargeWrite(t *testing.T) {
	withTightStore(t, 4*tightStoreBytes, tightStoreBytes, func(t *testing.T, s *tightStore) {
		var afterNextDeletion atomic.Pointer[func()]
		s.config.DiskFree = func() (free, total uint64, _ error) {
			if write := afterNextDeletion.Load(); write != nil {
				(*write)()
			}
			return s.diskFree()
		}
		s.restart()
		s.addGarbage(everyFifth)
		deleted := s.e.disk.sums.deletedBytes()
		afterNextDeletion.Store(new(func() {
			if s.e.disk.sums.deletedBytes() > deleted {
				s.foreign.Store(tightStoreBytes / 4)
			}
		}))
		s.defragment()
		s.checkClean()
	})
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
		// Each restart shortens the pause, so it reaches its maximum long before a day has passed.
		for range 20 {
			s.restart()
			s.follow(reportedPause + time.Second)
		}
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

// judgeStep makes the detector judge a made-up step, during which others' usage has grown by as much as it deleted, or not
// at all.
func judgeStep(d *retentionDetector, after diskUsage, suspect bool) {
	before := after
	before.deleted -= tightStoreBytes
	if suspect {
		before.free += tightStoreBytes
	}
	d.judge(before, after, 0)
}

// crowdOut lets another program take most of the reserve of a node with garbage. Its writes coincide with some steps.
func (s *tightStore) crowdOut(suspectSteps int) {
	s.addGarbage(everyFifth)
	s.restart() // which frees the WALs
	s.follow(time.Minute)
	s.leaveFree(int64(diskio.Reserve(tightStoreBytes)) * 2 / 5)
	for range suspectSteps {
		judgeStep(&s.e.reclaimer.retention, s.e.measureUsage(), true)
	}
	if s.e.reclaimer.retention.active() == nil {
		s.t.Fatal("no step is suspect")
	}
}

func (s *tightStore) checkResumed() {
	s.t.Helper()
	if !s.canResume() {
		s.t.Errorf("%d KiB are free, and %d KiB of values take %d KiB", s.free()>>10, s.live>>10, s.e.DataBytes()>>10)
	}
}

// TestOneSuspectStepStopsNothing: the node must still free its garbage, without delay.
func TestOneSuspectStepStopsNothing(t *testing.T) {
	withTightStore(t, tightStoreBytes, 0, func(t *testing.T, s *tightStore) {
		s.crowdOut(1)
		s.follow(time.Minute)
		s.checkResumed()
	})
}

// followHours is follow for a long time.
func (s *tightStore) followHours(hours int) {
	for range hours {
		time.Sleep(time.Hour)
		s.follow(time.Second)
	}
}

// TestWrongVerdictEnds: two suspect steps stop the node, but only until a defragmentation, or the daily probe.
func TestWrongVerdictEnds(t *testing.T) {
	for name, remedy := range map[string]func(s *tightStore){
		"defragmentation": (*tightStore).defragment,
		"time":            func(s *tightStore) { s.followHours(48) },
	} {
		t.Run(name, func(t *testing.T) {
			withTightStore(t, tightStoreBytes, 0, func(t *testing.T, s *tightStore) {
				s.crowdOut(2)
				s.follow(3 * time.Minute)
				s.restart()
				if !s.e.FilesRetained() {
					t.Fatal("the node has not stopped")
				}
				remedy(s)
				s.checkResumed()
			})
		})
	}
}

func TestConfirmationNeedsTwoStepsInARow(t *testing.T) {
	// The events are a suspect step, a step that frees space, and idleness.
	for events, want := range map[string]bool{"s": false, "ss": true, "sfs": false, "sis": false, "ssf": false, "sfss": true} {
		var d retentionDetector
		for _, event := range events {
			if event == 'i' {
				d.noteIdle()
			} else {
				judgeStep(&d, diskUsage{}, event == 's')
			}
		}
		if got := d.active().Confirmed; got != want {
			t.Errorf("after %q: confirmed is %v", events, got)
		}
	}
}
