package diskio

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
)

const (
	// opBytes is the transfer that loads a cloud volume about as much as one random read.
	opBytes = 64 << 10
	// stalledAfter is the age from which an operation in flight counts as the disk's latency. A disk that slow
	// completes too few for a median.
	stalledAfter = time.Second
)

// Health is what tells a slow disk from a healthy or a busy one.
type Health struct {
	Read, Sync time.Duration // latencies; 0: unknown
	Ops        int64         // random reads so far, plus one for each 64 KiB of other transfers
}

// Device has the operations with which Probe measures a disk.
type Device struct {
	Read func() time.Duration // returns 0 if it found nothing that is not cached
	Sync func()               // calls TimeSync and ObserveSync
}

// activity is a disk's throughput, and its operations in flight.
type activity struct {
	bytes            atomic.Int64 // including opBytes for each random read
	reading, syncing inFlight
}

// Health returns the current measurements.
func (d *Disk) Health() Health {
	a, now, median := &d.activity, time.Since(d.opened), d.Latency()
	return Health{
		Read: max(median.Read, a.reading.stalled(now)), Sync: max(median.Sync, a.syncing.stalled(now)),
		Ops: a.bytes.Load() / opBytes,
	}
}

// ObserveTransfer records a write or a sequential read.
func (d *Disk) ObserveTransfer(bytes int) { d.activity.bytes.Add(int64(bytes)) }

// TimeRead returns the duration of a read. If it hangs, Health reports that meanwhile.
func (d *Disk) TimeRead(read func()) time.Duration { return d.activity.reading.run(d.opened, read) }

// TimeSync is TimeRead for a sync.
func (d *Disk) TimeSync(sync func()) time.Duration { return d.activity.syncing.run(d.opened, sync) }

// Probe keeps both latencies current for as long as wanted returns true. It adds only the operations that requests do
// not cause anyway, at most five of each kind per second.
func (d *Disk) Probe(ctx context.Context, wanted func() bool) {
	reads, syncs := &d.mu.reads, &d.mu.syncs
	d.mu.Lock()
	reads.dropStale()
	syncs.dropStale()
	d.mu.Unlock()
	for more := true; more && wanted(); more = clock.Sleep(ctx, samplesApart) {
		if d.needsSample(syncs) {
			d.Device.Sync()
		}
		if !d.needsSample(reads) {
			continue
		}
		if took := d.Device.Read(); took > 0 {
			d.mu.Lock()
			reads.observe(time.Now(), took) // ObserveRead would make a node with a cached workload Cold
			d.mu.Unlock()
		}
	}
}

func (d *Disk) needsSample(l *latency) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return time.Since(l.samples[0].at) >= samplesApart
}

// dropStale forgets the samples that a busy disk would have replaced by now. Otherwise a disk's present would be
// compared with the past of those that are mostly idle.
func (l *latency) dropStale() {
	for i, s := range l.samples {
		if time.Since(s.at) > samplesKept*(samplesApart+s.took) {
			l.samples[i] = sample{}
		}
	}
}

// inFlight follows one operation at a time, which is enough to notice a disk that hangs.
type inFlight struct {
	began atomic.Int64 // as a duration since the disk was opened; 0: none
	// The previous one. If it stalled, it counts until its successor has had time to stall too.
	ended, took atomic.Int64
}

func (f *inFlight) run(opened time.Time, op func()) time.Duration {
	began := time.Since(opened)
	followed := f.began.Load() == 0 && f.began.CompareAndSwap(0, int64(max(began, 1)))
	op()
	ended := time.Since(opened)
	if followed {
		f.took.Store(int64(ended - began))
		f.ended.Store(int64(ended))
		f.began.Store(0)
	}
	return ended - began
}

func (f *inFlight) stalled(now time.Duration) time.Duration {
	if began := time.Duration(f.began.Load()); began != 0 && now-began >= stalledAfter {
		return now - began
	}
	if took := time.Duration(f.took.Load()); took >= stalledAfter && now-time.Duration(f.ended.Load()) < 2*stalledAfter {
		return took
	}
	return 0
}
