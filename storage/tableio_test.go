package storage

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/flow/diskio"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// sometimesSlow is a file of which one read in every takes 50 ms.
type sometimesSlow struct {
	vfs.File
	every int64
}

func (f sometimesSlow) ReadAt(p []byte, off int64) (int, error) {
	if off%f.every == 0 {
		time.Sleep(50 * time.Millisecond)
	}
	return len(p), nil
}

// Hits in the page cache do not hide a slow disk, and rare preemptions do not look like one.
func TestReadLatencyIgnoresHits(t *testing.T) {
	for every, want := range map[int64]time.Duration{1: 50 * time.Millisecond, 100: 50 * time.Millisecond, 500: 0} {
		synctest.Test(t, func(t *testing.T) {
			e := openTest(t, vfs.NewMem())
			defer e.Close()
			r := &tableReader{File: sometimesSlow{every: every}, d: e.disk, fd: vfs.InvalidFd}
			for off := range 100 * every {
				must(r.ReadAt(nil, off))
			}
			if got := e.IO.Latency().Read; got != want || e.IO.Cold() != (want > 0) {
				t.Errorf("one slow read in %d: latency %v, expected %v; cold is %v", every, got, want, e.IO.Cold())
			}
		})
	}
}

func TestWriteLimitsFollowL0(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := openTest(t, vfs.NewMem())
		defer e.Close()
		synctest.Wait()
		e.compactions.mu.Lock()
		e.compactions.held = true
		e.compactions.mu.Unlock()
		check := func(depth ids.Revision) {
			time.Sleep(time.Second)
			small, bulk := e.IO.WriteLimits(0, false)
			if bulk > 0 != (depth >= 8) || small > 0 != (depth >= 12) || e.IO.NearStall() != (depth >= 21) {
				t.Errorf("at %d sublevels: limits %v and %v, near a stall: %v", depth, small, bulk, e.IO.NearStall())
			}
		}
		for rev := ids.Revision(1); rev <= 21; rev++ {
			put(t, e, "a", rev, nil)
			put(t, e, "z", rev, nil)
			must(0, e.Flush())
			check(rev)
		}
		e.compactions.release()
		check(0)
	})
}

// congest makes the budget for background I/O fall to its minimum, until stop is called.
func congest(disk *diskio.Disk) (stop func()) {
	for range 1000 {
		disk.ObserveSync(time.Millisecond)
		time.Sleep(10 * time.Millisecond)
	}
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() {
		for clock.Sleep(ctx, 10*time.Millisecond) {
			disk.ObserveSync(time.Second)
		}
	})
	wg.Go(func() {
		backup := disk.Begin(diskio.Backup)
		for clock.Sleep(ctx, time.Millisecond) {
			_ = backup.Pace(ctx, diskio.StepBytes) // it fails only when ctx ends
		}
	})
	time.Sleep(10 * time.Second)
	return func() {
		cancel()
		wg.Wait()
	}
}

// TestStepsYieldOnlyWithRoom: on a busy disk, a step waits for its budget, unless garbage is about to fill the node.
func TestStepsYieldOnlyWithRoom(t *testing.T) {
	const garbageBytes = 100 << 20
	for room, yields := range map[int64]bool{2 * garbageBytes: true, garbageBytes / 2: false} {
		synctest.Test(t, func(t *testing.T) {
			e := openTest(t, vfs.NewMem())
			defer e.Close()
			defer congest(e.IO)()
			e.reclaimer.garbageBytes.Store(garbageBytes)
			e.reclaimer.rewriter.setRoom(room)
			e.reclaimer.rewriter.current.Store(new(step))

			table := newPacedTable(e, must(vfs.NewMem().Create("table", byCompaction)), byCompaction)
			began := time.Now()
			for range 8 {
				must(table.Write(make([]byte, 1<<20)))
			}
			took := time.Since(began)
			if waited := took > time.Second; waited != yields {
				t.Errorf("with %d MiB of room, writing 8 MiB took %v", room>>20, took)
			}
		})
	}
}
