package storage

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// Open implements vfs.FS. Compactions and long scans open a table again for sequential reads. Those wait for
// readahead, so their duration is not the disk's latency.
func (d *disk) Open(path string, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := d.e.fs.Open(path, opts...)
	if err != nil || !isTable(path) {
		return f, err
	}
	if slices.Contains(opts, vfs.SequentialReadsOption) {
		return scannedTable{f, d.e.IO}, nil
	}
	t := &tableReader{File: f, d: d, fd: vfs.InvalidFd}
	if d.FS == vfs.Default { // any other file system has to see all reads
		t.fd = f.Fd()
	}
	return t, nil
}

// tableReader measures the random reads of a table or blob file that reach the device. It leaves out hits in the page
// cache, which would hide a slow disk.
type tableReader struct {
	vfs.File
	d      *disk
	fd     uintptr
	opaque atomic.Bool // the file system cannot tell what is cached
}

// ReadAt implements vfs.File.
func (t *tableReader) ReadAt(p []byte, off int64) (n int, err error) {
	missed := false
	if t.fd != vfs.InvalidFd && !t.opaque.Load() {
		hit, supported := readCached(t.fd, p, off)
		if hit {
			return len(p), nil
		}
		missed = supported
		t.opaque.Store(!supported)
	}
	took := t.d.e.IO.TimeRead(func() { n, err = t.File.ReadAt(p, off) })
	if missed || t.d.misses.likely(took, len(p)) {
		t.d.e.IO.ObserveRead(took)
		t.d.reads.Observe(took.Seconds())
	}
	return n, err
}

const (
	// A read from the page cache takes less than hitTimeMax, plus a nanosecond per byte.
	hitTimeMax = 50 * time.Microsecond
	// On busy CPUs, a few hits in a thousand are preempted and look like very slow misses. So slow reads count only
	// while they are more than one in missShare, and have been so for missesMin.
	missShare = 128
	missesMin = 3
)

// likePageCache reports whether a read was as fast as one from the page cache.
func likePageCache(took time.Duration, bytes int) bool { return took < hitTimeMax+time.Duration(bytes) }

// missGuesser tells misses from hits by their duration, where the kernel does not.
type missGuesser struct {
	score atomic.Int64 // rises by missShare with each slow read, and falls by one with each fast one
}

func (g *missGuesser) likely(took time.Duration, bytes int) bool {
	score := g.score.Load() // a lost update does no harm
	if likePageCache(took, bytes) {
		if score > 0 {
			g.score.Store(score - 1)
		}
		return false
	}
	g.score.Store(min(score+missShare, 4*missesMin*missShare))
	return score >= missesMin*missShare
}
