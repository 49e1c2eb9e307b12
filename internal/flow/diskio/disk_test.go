package diskio

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/sys/cpu"
)

const mib = 1 << 20

// volume is a disk with one queue, on which a client syncs all the time.
type volume struct {
	*Disk
	bandwidth float64
	extra     atomic.Int64 // latency that has another cause than the queue
	idle      atomic.Bool  // the client has stopped
	busyCPU   atomic.Bool

	mu    sync.Mutex
	queue Pacer
}

func onVolume(t *testing.T, bandwidth float64, test func(t *testing.T, v *volume)) {
	synctest.Test(t, func(t *testing.T) {
		v := &volume{Disk: New(), bandwidth: bandwidth}
		cpu.Simulate(func() (used, cpus float64) {
			if v.busyCPU.Load() {
				return 1, 1
			}
			return 0, 1
		})
		defer cpu.Simulate(nil)
		go func() {
			for clock.Sleep(t.Context(), 10*time.Millisecond) {
				if !v.idle.Load() {
					for range 10 { // fast reads must not hide slow syncs
						v.ObserveRead(time.Millisecond)
					}
					v.ObserveSync(v.submit(0) + 2*time.Millisecond + time.Duration(v.extra.Load()))
				}
			}
		}()
		time.Sleep(2 * time.Second)
		test(t, v)
	})
}

func (v *volume) submit(bytes int) time.Duration {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.queue.Reserve(time.Now(), bytes, v.bandwidth)
}

// run runs jobs that keep up to 30 ms of writes in flight, and returns their rates in MiB/s.
func (v *volume) run(d time.Duration, jobs ...*Job) []float64 {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	defer cancel()
	rates := make([]float64, len(jobs))
	var wg sync.WaitGroup
	for i, j := range jobs {
		wg.Go(func() {
			for j.Pace(ctx, StepBytes) == nil {
				time.Sleep(v.submit(StepBytes) - 30*time.Millisecond)
				rates[i] += StepBytes / d.Seconds() / mib
			}
		})
	}
	wg.Wait()
	return rates
}

func between(t *testing.T, what string, got, low, high float64) {
	t.Helper()
	if got < low || got > high {
		t.Errorf("%s: got %.1f, expected %.1f to %.1f", what, got, low, high)
	}
}

func TestBudgetFollowsBandwidth(t *testing.T) {
	for _, bandwidth := range []float64{60, 125, 1000} {
		onVolume(t, bandwidth*mib, func(t *testing.T, v *volume) {
			between(t, "MiB/s", v.run(10*time.Second, v.Begin(Snapshot))[0], bandwidth/2, bandwidth)
			between(t, "sync latency in ms", 1000*v.Latency().Sync.Seconds(), 2, 6)
		})
	}
}

func TestBudgetOfSaturatedDisk(t *testing.T) {
	onVolume(t, 125*mib, func(t *testing.T, v *volume) {
		v.extra.Store(int64(100 * time.Millisecond))
		v.run(4*time.Second, v.Begin(Snapshot))
		jobs := []*Job{v.Begin(Snapshot)}
		for range 20 {
			jobs = append(jobs, v.Begin(Backup))
		}
		between(t, "a repair beside many other jobs", v.run(5*time.Second, jobs...)[0], 7.5, 8.5)
		gc := v.Begin(Collection)
		between(t, "collection", v.run(2*time.Second, gc)[0], 3.5, 4.5)
		gc.Behind = true
		between(t, "collection that is behind", v.run(2*time.Second, gc)[0], 120, 130)
		v.idle.Store(true)
		v.run(4*time.Second, v.Begin(Snapshot))
		between(t, "without requests", v.run(time.Second, v.Begin(Snapshot))[0], 120, 130)
	})
}

// On a congested disk, a burst of writes leaves compactions at their least rate. Sustained writes do not, because
// compactions would never catch up.
func TestCompactionsFollowSustainedFlushes(t *testing.T) {
	onVolume(t, 125*mib, func(t *testing.T, v *volume) {
		compactionRate := func() float64 {
			v.Disk.mu.Lock()
			defer v.Disk.mu.Unlock()
			v.Disk.mu.budget.rate = rateMin
			return v.Disk.mu.budget.rateOf(time.Now(), Compaction) / mib
		}
		flushFor := func(seconds int) {
			for range seconds {
				v.ObserveFlush(3 * mib)
				time.Sleep(time.Second)
			}
		}
		flushFor(4)
		between(t, "after a burst", compactionRate(), 4, 4)
		flushFor(180)
		between(t, "under sustained writes", compactionRate(), 40, 48)
		time.Sleep(5 * time.Minute)
		between(t, "after the writes have ended", compactionRate(), 4, 4)
	})
}

func TestBudgetIgnoresBusyCPUs(t *testing.T) {
	onVolume(t, 125*mib, func(t *testing.T, v *volume) {
		v.busyCPU.Store(true)
		v.extra.Store(int64(15 * time.Millisecond))
		between(t, "with scheduling delays", v.run(5*time.Second, v.Begin(Snapshot))[0], 100, 130)
		v.extra.Store(int64(200 * time.Millisecond))
		between(t, "with a slow disk as well", v.run(5*time.Second, v.Begin(Snapshot))[0], 8, 40)
	})
}

func TestBudgetAcceptsSlowerDisk(t *testing.T) {
	onVolume(t, 125*mib, func(t *testing.T, v *volume) {
		v.extra.Store(int64(8 * time.Millisecond))
		v.run(2*time.Minute, v.Begin(Snapshot))
		between(t, "MiB/s", v.run(5*time.Second, v.Begin(Snapshot))[0], 60, 125)
	})
}

func TestJobsRestOnCachedData(t *testing.T) {
	onVolume(t, 0, func(t *testing.T, v *volume) {
		slowdown := func(c Class) float64 {
			began, job := time.Now(), v.Begin(c)
			job.Yield = true
			time.Sleep(time.Millisecond)
			_ = job.Pace(t.Context(), StepBytes)
			return float64(time.Since(began) / time.Millisecond)
		}
		between(t, "a scan", slowdown(Scan), 11, 11)
		between(t, "a backup", slowdown(Backup), 1, 1)
		v.busyCPU.Store(true)
		between(t, "a backup on busy CPUs", slowdown(Backup), 4, 4)
	})
}

func TestStallDoesNotProlongRest(t *testing.T) {
	onVolume(t, 0, func(t *testing.T, v *volume) {
		job := v.Begin(Scan)
		time.Sleep(5 * time.Second)
		began := time.Now()
		_ = job.Pace(t.Context(), StepBytes)
		if rest := time.Since(began); rest != restMax {
			t.Errorf("the scan rested for %v, want %v", rest, restMax)
		}
	})
}

func TestColdAndLatencyExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := New()
		for i := range samplesMin {
			if d.Cold() != (i >= coldReads.Get()) || d.Latency().Read != 0 {
				t.Fatalf("after %d misses: cold is %v, latency %v", i, d.Cold(), d.Latency().Read)
			}
			d.ObserveRead(time.Millisecond)
			time.Sleep(samplesApart)
		}
		if time.Sleep(coldFor); d.Cold() || d.Latency().Read != time.Millisecond {
			t.Errorf("after a pause: cold is %v, latency %v", d.Cold(), d.Latency().Read)
		}
		if time.Sleep(sampleAgeMax); d.Latency().Read != 0 {
			t.Errorf("latency %v from old samples", d.Latency().Read)
		}
	})
}
