// Package diskio measures the latency of a node's disk, and divides its spare bandwidth among background jobs.
//
// The storage engine reports the reads and syncs that requests wait for (disk.go). While those are slower than usual,
// the budget for background work shrinks, and otherwise it grows (budget.go). Jobs pause to stay within it (job.go).
// The depth of L0 and the budget also set the limits for client writes (writes.go), which package throttle applies.
// Nothing here has a goroutine or a timer, so an idle node stays idle.
package diskio

import (
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/threshold"
)

const (
	// Reads are cold for coldFor after coldReads of them, or fewer that took coldWait together, have reached the
	// device within that time.
	coldFor  = 2 * time.Second
	coldWait = 10 * time.Millisecond

	// A latency is the median of the last samplesKept samples that are younger than sampleAgeMax, if there are at
	// least samplesMin. Samples are samplesApart apart, so that a busy disk is judged over seconds.
	samplesMin, samplesKept = 5, 15
	sampleAgeMax            = 20 * time.Second
	samplesApart            = 200 * time.Millisecond
	// usualDoubling is how fast the usual latency follows a disk that has become permanently slower.
	usualDoubling = time.Minute
)

// With a coldReads of 0, all reads count as cold.
var coldReads = threshold.New("diskio.coldReads", 4, 0)

// Disk is the state of one disk. It is safe for concurrent use. A nil Disk is never cold and has no budget.
type Disk struct {
	// Device is set by the engine, before the first Probe.
	Device Device
	// WorkingBytes is the free space without which the engine may fail, even if it accepts no new data. The engine sets
	// it when it opens.
	WorkingBytes int64

	activity activity

	opened    time.Time
	coldUntil atomic.Int64 // as a duration since opened; 0 while reads are cached
	depth     atomic.Int64 // sublevels of L0

	mu struct {
		sync.Mutex
		reads, syncs latency
		misses       misses
		budget       budget
	}
}

// misses counts the reads that have reached the device since a moment.
type misses struct {
	since time.Time
	count int
	took  time.Duration
}

// New returns a disk about which nothing is known yet.
func New() *Disk {
	d := &Disk{opened: time.Now()}
	d.mu.budget.rate, d.mu.budget.window.began = rateMax, d.opened
	return d
}

// ObserveRead records a random read that has missed all caches.
func (d *Disk) ObserveRead(took time.Duration) {
	if d == nil {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	now, m := time.Now(), &d.mu.misses
	d.mu.budget.adjust(now)
	d.mu.budget.window.reads.add(took, d.mu.reads.usual)
	d.mu.reads.observe(now, took)
	d.ObserveTransfer(opBytes)
	if now.Sub(m.since) > coldFor {
		*m = misses{since: now}
	}
	m.count++
	if m.took += took; m.count >= coldReads.Get() || m.took >= coldWait {
		d.coldUntil.Store(int64(now.Sub(d.opened) + coldFor))
	}
}

// ObserveSync records a synced commit.
func (d *Disk) ObserveSync(took time.Duration) {
	if d == nil {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	now := time.Now()
	d.mu.budget.adjust(now)
	d.mu.budget.window.syncs.add(took, d.mu.syncs.usual)
	d.mu.syncs.observe(now, took)
}

// Cold reports whether reads are currently missing the caches. While they are not, it costs two atomic loads.
func (d *Disk) Cold() bool {
	if d == nil {
		return false
	}
	until := d.coldUntil.Load()
	return coldReads.Get() == 0 || until != 0 && (int64(time.Since(d.opened)) < until || !d.coldUntil.CompareAndSwap(until, 0))
}

// Latency is the median duration of recent reads that reached the device, and of recent synced commits. Each is 0 if
// there were too few.
type Latency struct{ Read, Sync time.Duration }

// Latency returns the current medians.
func (d *Disk) Latency() Latency {
	if d == nil {
		return Latency{}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	now := time.Now()
	return Latency{Read: d.mu.reads.median(now), Sync: d.mu.syncs.median(now)}
}

// latency samples the durations of one kind of operation.
type latency struct {
	samples [samplesKept]sample // the newest first
	usual   time.Duration       // the lowest median of the last minutes; 0: unknown
}

type sample struct {
	at   time.Time
	took time.Duration
}

func (l *latency) observe(now time.Time, took time.Duration) {
	passed := now.Sub(l.samples[0].at)
	if passed < samplesApart {
		return
	}
	copy(l.samples[1:], l.samples[:])
	l.samples[0] = sample{now, took}
	switch median := l.median(now); {
	case l.usual == 0:
		l.usual = median
	case median > 0:
		l.usual = min(median, time.Duration(float64(l.usual)*growth(passed, usualDoubling)))
	}
}

func (l *latency) median(now time.Time) time.Duration {
	took := make([]time.Duration, 0, samplesKept)
	for _, s := range l.samples {
		if now.Sub(s.at) < sampleAgeMax {
			took = append(took, s.took)
		}
	}
	if len(took) < samplesMin {
		return 0
	}
	slices.Sort(took)
	return max(took[len(took)/2], time.Microsecond)
}

// growth returns the factor by which a quantity with the given doubling time grows.
func growth(passed, doubling time.Duration) float64 {
	return math.Exp2(passed.Seconds() / doubling.Seconds())
}
