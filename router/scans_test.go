package router

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func TestScanSlots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &scanSlots{}
		s.mu.free = 2
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		var wg sync.WaitGroup
		for range 100 {
			wg.Go(func() { _ = s.run(ctx, time.Now(), func() { time.Sleep(time.Minute) }) })
		}
		time.Sleep(30 * time.Second)
		if n := s.running.Load(); n < 2 || n > 12 {
			t.Errorf("%d long scans started before their clients left", n)
		}
		begun := time.Now()
		if err := s.run(t.Context(), begun, func() {}); err != nil || time.Since(begun) > 0 {
			t.Errorf("a short scan waited for %v: %v", time.Since(begun), err)
		}
		if wg.Wait(); s.mu.free != 2 || s.running.Load() > 0 {
			t.Errorf("%d slots are taken by %d scans at the end", 2-s.mu.free, s.running.Load())
		}
	})
}

func TestListOfManyRangesQueuesOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const others, ranges, each = 100, 50, time.Millisecond
		s, scan := &scanSlots{}, func() { time.Sleep(each) }
		s.mu.free = 1
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		for range others {
			wg.Go(func() {
				for ctx.Err() == nil {
					_ = s.run(ctx, time.Now(), scan)
				}
			})
		}
		time.Sleep(each)
		begun := time.Now()
		for range ranges {
			_ = s.run(ctx, begun, scan)
		}
		if took := time.Since(begun); took > (others+3*ranges)*each {
			t.Errorf("the list took %v", took)
		}
		cancel()
		if wg.Wait(); s.mu.free != 1 {
			t.Errorf("%d slots are free at the end", s.mu.free)
		}
	})
}

func TestOverdueScansYieldTheirSlot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, begun := &scanSlots{}, time.Now()
		s.mu.free = 1
		var wg sync.WaitGroup
		for i, want := range []time.Duration{0, scanHold, 3 * scanHold, 6 * scanHold} {
			wg.Go(func() {
				_ = s.run(t.Context(), begun, func() {
					if got := time.Since(begun); got != want {
						t.Errorf("scan %d started after %v, want %v", i, got, want)
					}
					time.Sleep(time.Minute)
				})
			})
			synctest.Wait()
		}
		if wg.Wait(); s.mu.free != 1 {
			t.Errorf("%d slots are free at the end", s.mu.free)
		}
	})
}

// A list takes a slot for each of its ranges, of which there may be thousands.
func TestFreeScanSlotAllocatesNothing(t *testing.T) {
	s := &scanSlots{}
	s.mu.free = 1
	if n := testing.AllocsPerRun(1000, func() { _ = s.run(t.Context(), time.Time{}, func() {}) }); n > 0 {
		t.Errorf("%v allocations per scan", n)
	}
}
