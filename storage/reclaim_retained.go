package storage

import (
	"errors"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// A snapshot of the file system retains the files that the engine deletes. A rewrite then takes space and frees none,
// which makes the next one more urgent. So the reclaimer checks each step against the disk. Retained files show as a
// growth of the space that others use: the used space without the engine's own files. An open view postpones the deletion
// of a step's files, and with it that check.
//
// Another program's writes can look the same, and so can a file system that frees space late. So the reclaimer resumes
// when others' usage falls, and probes with small steps meanwhile.

const (
	// The pause before a probe doubles each time.
	probePauseMin, probePauseMax = time.Second, 24 * time.Hour
	// A probe copies a step's usual size, halved probeHalvings times. Each step that frees space undoes one halving,
	// because it may have met only files that are newer than the snapshot.
	probeHalvings = 6
	// A pause of reportedPause is reported. The shorter ones before it outlast the delay with which btrfs and ZFS free space.
	reportedPause = time.Minute
	// measureAttempts bounds a measurement on a node that deletes files all the time.
	measureAttempts = 8
)

var errFilesRetained = errors.New("failed to free disk space: deleted files keep theirs; " +
	"remove the file system's snapshots of the data directory, or hard links to its files, and repeat the defragmentation")

// diskUsage is the state of the disk before or after a step.
type diskUsage struct {
	free    int64
	own     int64 // the size of the engine's files
	deleted int64 // the size of all tables and blob files that it has deleted so far
	pinned  int64 // see space
}

// withoutOwn returns the space that would be free without the engine's files. It falls as others' usage grows.
func (u diskUsage) withoutOwn() int64 { return u.free + u.own }

// measureUsage starts over if a file is deleted meanwhile. That file would count both as the engine's and as free space,
// and the next measurement would then show it as a growth of others' usage.
func (e *Engine) measureUsage() (u diskUsage) {
	for range measureAttempts {
		u.deleted = e.disk.sums.deletedBytes()
		u.pinned = e.pinnedBytes()
		u.own = bytesBelow(e.disk.FS, e.dir)
		u.free = e.measureDisk().free
		if e.disk.sums.deletedBytes() == u.deleted {
			break
		}
	}
	return u
}

// bytesBelow returns the size of the files in a directory tree. It skips those that disappear meanwhile.
func bytesBelow(fs vfs.FS, dir string) (total int64) {
	names, _ := fs.List(dir)
	for _, name := range names {
		path := fs.PathJoin(dir, name)
		switch info, err := fs.Stat(path); {
		case err != nil:
		case info.IsDir():
			total += bytesBelow(fs, path)
		default:
			total += info.Size()
		}
	}
	return total
}

// A retention describes a series of steps that have freed nothing. It does not change once it is published.
type retention struct {
	bytes      int64 // that they have deleted in vain
	withoutOwn int64 // after the last one
	halvings   int   // of the next step's size
	pause      time.Duration
	probeAt    time.Time
	idle       bool // no step is due, so it is unknown whether files are still retained
}

// retentionDetector judges the reclaimer's steps. Only the reclaimer's goroutine changes it.
type retentionDetector struct {
	current atomic.Pointer[retention] // nil while steps free space
	// unjudged is the usage before the oldest step whose effect is still unknown, or nil.
	unjudged *diskUsage
}

// noteStep must be called before a step. It reports whether all earlier ones have been judged.
func (d *retentionDetector) noteStep(e *Engine) bool {
	if d.unjudged != nil {
		return false
	}
	d.unjudged = new(e.measureUsage())
	return true
}

// review tries to judge the unjudged steps, and reports whether none is left.
func (d *retentionDetector) review(e *Engine) bool {
	if d.unjudged != nil && d.judge(*d.unjudged, e.measureUsage(), leastGain(e.memTableBytes(), true)) {
		d.unjudged = nil
	}
	return d.unjudged == nil
}

// judge records the effect of some steps, unless most of their files have yet to be deleted. Deletions of less than
// leastBytes are lost in the noise.
func (d *retentionDetector) judge(before, after diskUsage, leastBytes int64) (judged bool) {
	deleted := after.deleted - before.deleted
	othersGrowth := before.withoutOwn() - after.withoutOwn()
	// A much larger growth has another cause. And a file system that reports a constant size says nothing.
	resemblesDeleted := deleted/2 <= othersGrowth && othersGrowth <= 2*deleted
	retained := deleted >= leastBytes && resemblesDeleted && after.free < before.free
	if undeleted := after.pinned - before.pinned; !retained && undeleted > deleted {
		return false
	}

	var next retention
	if last := d.current.Load(); last != nil {
		next = *last
		next.idle = false
	}
	switch {
	case retained:
		next.bytes += deleted
		next.withoutOwn = after.withoutOwn()
		next.halvings = probeHalvings
		next.pause = min(max(2*next.pause, probePauseMin), probePauseMax)
		next.probeAt = time.Now().Add(next.pause)
		d.current.Store(&next)
	case next.halvings > 1:
		next.halvings--
		d.current.Store(&next)
	default:
		d.reset()
	}
	return true
}

func (d *retentionDetector) reset() { d.current.Store(nil) }

// noteIdle records that nothing needs a probe. The next step stays small, because the snapshot may still exist by then.
func (d *retentionDetector) noteIdle() {
	if r := d.active(); r != nil {
		next := *r
		next.idle = true
		d.current.Store(&next)
	}
}

// active returns the retention that keeps steps from running, or nil.
func (d *retentionDetector) active() *retention {
	if r := d.current.Load(); r != nil && !r.idle {
		return r
	}
	return nil
}

// restrict adds to a measurement what the retention of files allows, unless their space has arrived since.
func (d *retentionDetector) restrict(e *Engine, sp *space) {
	d.review(e)
	r := d.current.Load()
	if r == nil {
		return
	}
	spaceArrived := !r.idle && e.measureUsage().withoutOwn()-r.withoutOwn >= r.bytes/2
	// While the quota is the limit, a rewrite makes room even if the disk gains nothing.
	if spaceArrived || !sp.limitedByDisk {
		d.reset()
		return
	}
	sp.retained = time.Now().Before(r.probeAt)
	sp.probing = d.unjudged != nil
	sp.stepHalvings = r.halvings
}

// FilesRetained reports whether the engine has stopped rewriting its files, because deleting them has long freed no space.
func (e *Engine) FilesRetained() bool {
	r := e.reclaimer.retention.active()
	return r != nil && r.pause >= reportedPause
}
