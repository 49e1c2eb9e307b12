package diskio

import (
	"math"
	"time"

	"github.com/pontoon-kv/pontoon/internal/sys/cpu"
)

const (
	// The budget is in bytes per second. At rateMax, nothing waits.
	rateMin, rateMax = 4 << 20, 4 << 30

	// The budget changes after windowMin if it has seen windowOps foreground operations, and otherwise after windowMax.
	windowMin, windowMax = 100 * time.Millisecond, time.Second
	windowOps            = 10

	// An operation is slow if it takes twice the usual time, as it does behind one other, plus slowMargin. While the
	// CPUs are saturated, it may also have waited for several time slices, which says nothing about the disk.
	slowMargin = 2 * time.Millisecond
	busyMargin = 50 * time.Millisecond

	// If more than one operation in windowOps is slow, the budget shrinks to this share of what was used. Otherwise it
	// grows: cautiously beside requests, and quickly without them.
	shrinkTo     = 0.5
	busyDoubling = 3 * time.Second
	idleDoubling = 250 * time.Millisecond
	// One window may have seen only the start of a job, which limits the factor of one step. And queues take a while to
	// drain, which limits the frequency of steps once the budget is used up.
	shrinkMax   = 8
	shrinkEvery = 3 * windowMin

	// Pacing only postpones compactions. That pays for a burst of writes, but under sustained writes the debt would grow
	// until L0 is too deep, and then be paid at full speed. So compactions get at least compactionPerFlush times the
	// rate of flushes, averaged over about flushMemory. Overwrites cost about half of that in reads and writes (see
	// TestAgedStore in package storage). The other half lets compactions catch up, which the freeing of space waits for.
	compactionPerFlush = 16
	flushMemory        = time.Minute
)

// budget finds the rate of background I/O that requests do not notice, as congestion control does for a network.
type budget struct {
	rate   float64
	shrunk time.Time
	window window
	cpus   cpu.Pressure
	shares [len(classes)]share

	flushes movingRate
}

// movingRate is an exponential moving average of bytes per second, over about flushMemory.
type movingRate struct {
	perSecond float64
	updated   time.Time
}

func (r *movingRate) at(now time.Time) float64 {
	age := now.Sub(r.updated)
	return r.perSecond * math.Exp(-age.Seconds()/flushMemory.Seconds())
}

func (r *movingRate) add(now time.Time, bytes int) {
	r.perSecond = r.at(now) + float64(bytes)/flushMemory.Seconds()
	r.updated = now
}

// ObserveFlush records bytes that a flush of the memtable has written.
func (d *Disk) ObserveFlush(bytes int) {
	if d == nil {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.budget.flushes.add(time.Now(), bytes)
}

// window is what has happened since the rate was last adjusted.
type window struct {
	began        time.Time
	reads, syncs tally // apart, or many fast reads would hide slow syncs
	bytes        int   // of the background
}

// tally counts foreground operations.
type tally struct{ all, slow, slowIfBusy int }

func (t *tally) add(took, usual time.Duration) {
	t.all++
	if usual > 0 && took > 2*usual+slowMargin {
		t.slow++
		if took > 2*usual+busyMargin {
			t.slowIfBusy++
		}
	}
}

func (t tally) congested(busyCPUs bool) bool {
	if busyCPUs {
		t.slow = t.slowIfBusy
	}
	return t.slow*windowOps > t.all && (t.slow > 1 || t.slowIfBusy > 0) // every disk has mild outliers
}

// share is the state of one class.
type share struct {
	pacer  Pacer
	active time.Time // until then, the class counts when the budget is divided
	bytes  int64
	paused time.Duration
}

// Limited reports whether background work has recently slowed requests down.
func (d *Disk) Limited() bool { return d.rate() < rateMax }

func (d *Disk) rate() float64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.budget.adjust(time.Now())
	return d.mu.budget.rate
}

// adjust ends the window if it is complete.
func (b *budget) adjust(now time.Time) {
	w := b.window
	passed, ops := now.Sub(w.began), w.reads.all+w.syncs.all
	if passed < windowMin || passed < windowMax && ops < windowOps {
		return
	}
	b.window = window{began: now}
	busy := (w.bytes > 0 || b.rate < rateMax) && b.cpus.Short()
	switch used := float64(w.bytes) / passed.Seconds(); {
	case ops == 0 || passed > sampleAgeMax:
		b.rate = min(b.rate*growth(passed, idleDoubling), rateMax)
	case !w.reads.congested(busy) && !w.syncs.congested(busy):
		b.rate = min(b.rate*growth(passed, busyDoubling), rateMax)
	case used < rateMin: // so little is not the cause
	case used < shrinkTo*b.rate || now.Sub(b.shrunk) >= shrinkEvery:
		b.rate, b.shrunk = max(shrinkTo*min(b.rate, used), b.rate/shrinkMax, rateMin), now
	}
}

// rateOf returns a class's part of the budget, or 0 if there is no limit. The active classes share it by weight.
func (b *budget) rateOf(now time.Time, c Class) float64 {
	if b.rate == rateMax {
		return 0
	}
	var weights float64
	for i := range b.shares {
		// Bulk writers learn of a new limit too late to make room for the compactions that they cause.
		if Class(i) == c || now.Before(b.shares[i].active) || c == bulkWrites && Class(i) == Compaction {
			weights += classes[i].weight
		}
	}
	floor := classes[c].floor
	if c == Compaction {
		floor = max(floor, compactionPerFlush*b.flushes.at(now))
	}
	return max(b.rate*classes[c].weight/weights, floor)
}

// spend counts background I/O, and returns how long its job has to pause.
func (b *budget) spend(now time.Time, c Class, bytes int, behind bool) (pause time.Duration) {
	b.adjust(now)
	s := &b.shares[c]
	if !behind {
		pause = s.pacer.Reserve(now, bytes, b.rateOf(now, c))
	} else if s.pacer.Delay(now) < windowMax { // the other jobs of the class wait instead
		s.pacer.Reserve(now, bytes, b.rateOf(now, c))
	}
	b.window.bytes += bytes
	s.bytes += int64(bytes)
	s.paused += pause
	s.active = now.Add(pause + 2*windowMin)
	return pause
}

// Pacer spaces work evenly. Unlike a token bucket, it allows no bursts, and takes work of any size. The zero value is
// ready for use by one goroutine at a time.
type Pacer struct{ next time.Time }

// Delay returns how long the next work has to wait.
func (p *Pacer) Delay(now time.Time) time.Duration { return max(p.next.Sub(now), 0) }

// Reserve books some bytes, and returns how long they have to wait. A rate of 0 means no limit.
func (p *Pacer) Reserve(now time.Time, bytes int, perSecond float64) time.Duration {
	if perSecond == 0 {
		return 0
	}
	delay := p.Delay(now)
	p.next = now.Add(delay + time.Duration(float64(bytes)/perSecond*float64(time.Second)))
	return delay
}
