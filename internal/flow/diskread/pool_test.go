package diskread

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// throttled returns a read of a disk with a latency of 1 ms, which serves its queue in order.
func throttled(iops int) func(int) {
	var mu sync.Mutex
	var next time.Time
	return func(int) {
		mu.Lock()
		wait := max(time.Until(next), 0)
		next = time.Now().Add(wait + time.Second/time.Duration(iops))
		mu.Unlock()
		time.Sleep(wait + time.Millisecond)
	}
}

func TestBusyFlowSaturatesDiskWithoutDelayingOthers(t *testing.T) {
	for _, iops := range []int{3000, 16000, 64000} {
		synctest.Test(t, func(t *testing.T) {
			var p Pool
			read, start := throttled(iops), time.Now()
			p.Go(Flow{Range: 1}, iops/4, read, nil)
			for range 10 {
				time.Sleep(10 * time.Millisecond)
				began := time.Now()
				if err := p.Each(t.Context(), Flow{Range: 2}, 1, read); err != nil || time.Since(began) > 3*latencyTarget {
					t.Errorf("%d IOPS: another range's read took %v: %v", iops, time.Since(began), err)
				}
			}
			began := time.Now()
			if err := p.Each(t.Context(), Flow{Range: 3}, 500, func(int) {}); err != nil || time.Since(began) > 2*latencyTarget {
				t.Errorf("%d IOPS: 500 cached reads took %v: %v", iops, time.Since(began), err)
			}
			p.Close()
			if took := time.Since(start); took > 275*time.Millisecond {
				t.Errorf("%d IOPS: 250 ms of reads took %v", iops, took)
			}
		})
	}
}

func TestOnlyTheFlowWithTheBacklogIsOverloaded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p Pool
		var started atomic.Int64
		disk := make(chan struct{})
		read := func(int) { started.Add(1); <-disk }
		busy, other := Flow{Range: 1}, Flow{Range: 2}
		p.Go(busy, 2*backlogRounds*depthMin, read, nil)
		p.Go(other, 100, read, nil)
		if p.Overloaded(busy) {
			t.Error("a burst counts as overload")
		}
		time.Sleep(2 * burstMax)
		if !p.Overloaded(busy) || p.Overloaded(other) || started.Load() != depthMin {
			t.Errorf("overloaded: busy %v, other %v; %d reads started", p.Overloaded(busy), p.Overloaded(other), started.Load())
		}
		close(disk)
		p.Close()
	})
}

func TestScansLeaveRoomForOtherReads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p Pool
		scans, finished := Flow{Range: 1, Class: Scans}, false
		p.Go(scans, 100, func(int) { time.Sleep(time.Second) }, func() { finished = true })
		time.Sleep(waitMax + time.Millisecond)
		began := time.Now()
		if err := p.Each(t.Context(), Flow{Range: 2}, 1, func(int) {}); err != nil || time.Since(began) > 0 {
			t.Errorf("a read waited for %v: %v", time.Since(began), err)
		}
		if !p.Overloaded(scans) {
			t.Error("more scans are admitted")
		}
		if p.Close(); !finished {
			t.Error("the scans have not finished")
		}
	})
}

func TestEachSkipsReads(t *testing.T) {
	var p Pool
	read := func(int) { t.Error("a read ran") }
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := p.Each(ctx, Flow{}, 3, read); !errors.Is(err, context.Canceled) {
		t.Errorf("after cancellation: %v", err)
	}
	p.Close()
	if err := p.Each(t.Context(), Flow{}, 3, read); !errors.Is(err, ErrClosed) {
		t.Errorf("after Close: %v", err)
	}
}
