// Package diskmodel gives a file system the timing of a cloud volume behind a page cache, and counts its I/O. It is
// meant for the virtual time of testing/synctest.
//
// Pebble holds mutexes across some I/O, and the stock runtime stops virtual time while a goroutine waits for a mutex.
// So a disk with delays needs a replayed run (see replay.Active). With the zero Speed, it only counts, and works anywhere.
//
// The model covers positional reads, which are those of tables and blob files, and all syncs. Metadata operations and
// the replay of a WAL are free.
package diskmodel

import (
	"container/list"
	"sync"
	"sync/atomic"
	"time"
)

const (
	pageBytes = 4 << 10
	// opBytesMax is the largest transfer that counts as one operation, and the size of the kernel's readahead.
	opBytesMax = 256 << 10
	// burst is for how long unused IOPS and bandwidth accumulate.
	burst = 10 * time.Millisecond
)

// Speed describes a volume. A zero field means no delay or no limit.
type Speed struct {
	Read, Sync time.Duration // latencies of an idle volume
	IOPS       float64
	Bandwidth  float64 // bytes per second
}

// Cloud returns the speed of an ordinary network-attached SSD.
func Cloud() Speed {
	return Speed{Read: time.Millisecond, Sync: 2 * time.Millisecond, IOPS: 3000, Bandwidth: 125e6}
}

// Options are the parameters of a Disk.
type Options struct {
	Speed          Speed
	PageCacheBytes int64
	// Attribute records the callers of each read, for Usage.Under.
	Attribute bool
	// Resident reports whether a file is always in the page cache. nil: none is.
	Resident func(path string) bool
}

// Disk is a volume and its page cache. Operations overlap freely within the limits of its Speed, and are throttled in
// order of arrival. It is safe for concurrent use.
type Disk struct {
	opt      Options
	bypasses atomic.Int32

	mu struct {
		sync.Mutex
		speed      Speed
		ops, bytes throttle
		pages      map[pageID]*list.Element
		lru        list.List // of page, most recently used first
		usage      Usage
		causes     causes
	}
}

type pageID struct {
	path  string
	index int64
}

type page struct {
	id    pageID
	ready time.Time // when its read completes
}

// New returns an idle disk with an empty page cache.
func New(opt Options) *Disk {
	d := &Disk{opt: opt}
	d.mu.speed, d.mu.pages, d.mu.causes = opt.Speed, map[pageID]*list.Element{}, causes{}
	if opt.Attribute {
		d.mu.usage.byCause = map[string]Count{}
	}
	return d
}

// Speed returns the current speed.
func (d *Disk) Speed() Speed {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.mu.speed
}

// SetSpeed applies to the operations that start from now on.
func (d *Disk) SetSpeed(s Speed) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.speed = s
}

// DropCache empties the page cache.
func (d *Disk) DropCache() {
	d.mu.Lock()
	defer d.mu.Unlock()
	clear(d.mu.pages)
	d.mu.lru.Init()
}

// Bypass makes all reads free while f runs, so that a test can inspect the data in no time.
func (d *Disk) Bypass(f func()) {
	d.bypasses.Add(1)
	defer d.bypasses.Add(-1)
	f()
}

// Usage returns the I/O so far.
func (d *Disk) Usage() Usage {
	d.mu.Lock()
	defer d.mu.Unlock()
	return Usage{}.Plus(d.mu.usage)
}

// read starts to bring a part of a file into the page cache, and returns when it will be there.
func (d *Disk) read(path string, from, to int64) time.Time {
	if d.bypasses.Load() > 0 {
		return time.Time{}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	missing, ready := d.lookupLocked(path, from, to)
	if len(missing) == 0 {
		return ready
	}
	c, u := transfer(int64(len(missing))*pageBytes), &d.mu.usage
	u.Reads = u.Reads.add(c, 1)
	if d.opt.Attribute {
		cause := d.mu.causes.current()
		u.byCause[cause] = u.byCause[cause].add(c, 1)
	}
	done := d.submitLocked(c, d.mu.speed.Read)
	d.insertLocked(missing, done)
	return later(ready, done)
}

// write puts a part of a file into the page cache.
func (d *Disk) write(path string, from, to int64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	missing, _ := d.lookupLocked(path, from, to)
	d.insertLocked(missing, time.Time{})
}

// writeBack starts to make bytes durable, and returns when they will be.
func (d *Disk) writeBack(bytes int64, wal bool) time.Time {
	d.mu.Lock()
	defer d.mu.Unlock()
	c, total := transfer(bytes), &d.mu.usage.Tables
	if wal {
		total = &d.mu.usage.WAL
	}
	*total = total.add(c, 1)
	return d.submitLocked(c, d.mu.speed.Sync)
}

// lookupLocked returns the pages that are not cached, and when the others will have been read.
func (d *Disk) lookupLocked(path string, from, to int64) (missing []pageID, ready time.Time) {
	if from >= to || d.opt.Resident != nil && d.opt.Resident(path) {
		return nil, ready
	}
	for id := (pageID{path, from / pageBytes}); id.index*pageBytes < to; id.index++ {
		if e := d.mu.pages[id]; e != nil {
			d.mu.lru.MoveToFront(e)
			ready = later(ready, e.Value.(page).ready)
		} else {
			missing = append(missing, id)
		}
	}
	return missing, ready
}

func (d *Disk) insertLocked(ids []pageID, ready time.Time) {
	lru := &d.mu.lru
	for _, id := range ids {
		d.mu.pages[id] = lru.PushFront(page{id, ready})
		if int64(lru.Len())*pageBytes > d.opt.PageCacheBytes {
			delete(d.mu.pages, lru.Remove(lru.Back()).(page).id)
		}
	}
}

// submitLocked returns when a transfer completes.
func (d *Disk) submitLocked(c Count, latency time.Duration) time.Time {
	now, s := time.Now(), d.mu.speed
	return later(d.mu.ops.admit(now, c.Ops, s.IOPS), d.mu.bytes.admit(now, c.Bytes, s.Bandwidth)).Add(latency)
}

func transfer(bytes int64) Count {
	return Count{Ops: max(1, (bytes+opBytesMax-1)/opBytesMax), Bytes: bytes}
}

// throttle is a token bucket.
type throttle struct{ spentUntil time.Time }

// admit returns when n more units may start.
func (t *throttle) admit(now time.Time, n int64, perSecond float64) time.Time {
	if perSecond == 0 {
		return now
	}
	t.spentUntil = later(t.spentUntil, now.Add(-burst)).Add(time.Duration(float64(n) * float64(time.Second) / perSecond))
	return later(now, t.spentUntil)
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
