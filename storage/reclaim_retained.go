package storage

import (
	"encoding/json"
	"errors"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"go.uber.org/zap"
)

// A snapshot of the file system retains the files that the engine deletes. A rewrite then takes space and frees none,
// which makes the next one more urgent. So the reclaimer checks each step against the disk. Retained files show as a
// growth of the space that others use: the used space without the engine's own files. An open view postpones the deletion
// of a step's files, and with it that check.
//
// Another program's writes can look the same, and so can a file system that frees space late. So the reclaimer resumes
// when others' usage falls, and probes with small steps meanwhile. Each probe loses space if the snapshot is real, so
// probes leave half of the reserve, and a restart does not make them start over. A wrong verdict must not last forever, so
// one probe a day, and one for each defragmentation, may take more of the reserve.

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
	// retentionName is the node's value that stores the current retention. Earlier releases ignore it.
	retentionName = "retained-files"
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

// retainedSince reports whether files of a total size seem to have kept their space since an earlier measurement. Sizes
// below leastBytes are lost in the noise.
func (u diskUsage) retainedSince(before diskUsage, deleted, leastBytes int64) bool {
	othersGrowth := before.withoutOwn() - u.withoutOwn()
	// A much larger growth has another cause. And a file system that reports a constant size says nothing.
	resemblesDeleted := deleted/2 <= othersGrowth && othersGrowth <= 2*deleted
	return deleted >= leastBytes && resemblesDeleted && u.free < before.free
}

// freedSince reports whether files have been deleted since an earlier measurement, and most of their space has arrived.
func (u diskUsage) freedSince(before diskUsage) bool {
	deleted := u.deleted - before.deleted
	othersGrowth := before.withoutOwn() - u.withoutOwn()
	return deleted > 0 && othersGrowth < deleted/2
}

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
	Bytes      int64         `json:"bytes"`      // that they have deleted in vain
	WithoutOwn int64         `json:"withoutOwn"` // after the last one
	Halvings   int           `json:"halvings"`   // of the next step's size
	Pause      time.Duration `json:"pause"`
	ProbeAt    time.Time     `json:"probeAt"`
	// JudgedAt is the time of the last such step. Unlike the pauses, a restart does not shorten the time since then.
	JudgedAt time.Time `json:"judgedAt"`
	// Confirmed is set by two such steps in a row, until one frees space. A single one may coincide with another program's
	// writes, which must not stop a nearly full node.
	Confirmed bool `json:"confirmed"`
	// Idle is set while no step is due, so it is unknown whether files are still retained.
	Idle bool `json:"idle"`
}

func (r *retention) postponeProbe() {
	r.Pause = min(max(2*r.Pause, probePauseMin), probePauseMax)
	r.ProbeAt = time.Now().Add(r.Pause)
}

// retentionDetector judges the reclaimer's steps. Only the reclaimer's goroutine changes it.
type retentionDetector struct {
	current atomic.Pointer[retention] // nil while steps free space
	saved   *retention                // what the engine has stored
	// unjudged is the usage before the oldest step whose effect is still unknown, or nil.
	unjudged *diskUsage
	freed    bool // the last judged step has freed space
}

// load continues with the retention of the last process.
func (d *retentionDetector) load(e *Engine) error {
	value, _, err := e.GetNodeValue(retentionName)
	if err != nil {
		return err
	}
	var r *retention
	if json.Unmarshal(value, &r) != nil || r == nil {
		return nil // without a record, the next steps find a snapshot again
	}
	// The directory may be on another disk by now, or the clock may have been set back.
	if latest := time.Now().Add(reportedPause); r.ProbeAt.After(latest) {
		r.ProbeAt = latest
	}
	if now := time.Now(); r.JudgedAt.After(now) {
		r.JudgedAt = now
	}
	d.saved = r
	d.current.Store(r)
	return nil
}

// save stores the retention if it has changed. It skips the growth of steps, which a restart may safely undo.
func (d *retentionDetector) save(e *Engine) {
	r := d.current.Load()
	samePause := r != nil && d.saved != nil && r.ProbeAt.Equal(d.saved.ProbeAt)
	onlyHalvings := samePause && r.Idle == d.saved.Idle && r.Confirmed == d.saved.Confirmed
	if r == d.saved || onlyHalvings {
		return
	}
	value, err := json.Marshal(r)
	if err == nil {
		err = e.SetNodeValue(retentionName, value)
	}
	if err != nil {
		e.rare.Warn("failed to record whether deleted files keep their space", zap.Error(err))
		return
	}
	d.saved = r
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

// judge records the effect of some steps, unless most of their files have yet to be deleted.
func (d *retentionDetector) judge(before, after diskUsage, leastBytes int64) (judged bool) {
	deleted := after.deleted - before.deleted
	retained := after.retainedSince(before, deleted, leastBytes)
	if undeleted := after.pinned - before.pinned; !retained && undeleted > deleted {
		return false
	}

	d.freed = after.freedSince(before)
	var next retention
	last := d.current.Load()
	if last != nil {
		next = *last
		next.Idle = false
	}
	switch {
	case retained:
		secondInARow := last != nil && !last.Idle && last.Halvings == probeHalvings
		next.Confirmed = next.Confirmed || secondInARow
		next.JudgedAt = time.Now()
		next.Bytes += deleted
		next.WithoutOwn = after.withoutOwn()
		next.Halvings = probeHalvings
		next.postponeProbe()
		d.current.Store(&next)
	case next.Halvings > 1:
		next.Halvings--
		if d.freed {
			next.Confirmed = false
		}
		d.current.Store(&next)
	default:
		d.reset()
	}
	return true
}

// stepsFreeSpace reports whether the last steps are known to have freed space. One that directly follows a suspect step
// proves nothing, because it may have replaced only that step's files.
func (d *retentionDetector) stepsFreeSpace() bool {
	r := d.active()
	followsSuspect := r != nil && r.Halvings >= probeHalvings-1
	return d.unjudged == nil && d.freed && !followsSuspect
}

func (d *retentionDetector) reset() { d.current.Store(nil) }

// noteIdle records that nothing needs a probe. The next step stays small, because the snapshot may still exist by then.
func (d *retentionDetector) noteIdle() {
	if r := d.active(); r != nil {
		next := *r
		next.Idle = true
		next.Confirmed = false
		d.current.Store(&next)
	}
}

// endPause makes a probe due at once.
func (d *retentionDetector) endPause() {
	if r := d.active(); r != nil {
		next := *r
		next.ProbeAt = time.Now()
		d.current.Store(&next)
	}
}

// active returns the retention that keeps steps from running, or nil.
func (d *retentionDetector) active() *retention {
	if r := d.current.Load(); r != nil && !r.Idle {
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
	spaceArrived := !r.Idle && e.measureUsage().withoutOwn()-r.WithoutOwn >= r.Bytes/2
	if spaceArrived || !sp.diskMustGain {
		d.reset()
		return
	}
	sp.retained = time.Now().Before(r.ProbeAt)
	sp.probing = d.unjudged != nil
	sp.stepHalvings = r.Halvings
}

// guardReserve forbids a probe that would leave less than half of the reserve, and counts it as one that has failed.
// It allows the probe if the last verdict is from before staleBefore, because nothing else could correct that. st may be nil.
func (d *retentionDetector) guardReserve(sp *space, st *step, staleBefore time.Time) {
	r := d.active()
	if r == nil || !r.Confirmed || sp.retained {
		return
	}
	if r.JudgedAt.Before(staleBefore) {
		return
	}
	left := sp.free
	if st != nil {
		left -= st.touched
	}
	if left >= sp.reserve/2 {
		return
	}
	next := *r
	next.postponeProbe()
	d.current.Store(&next)
	sp.retained = true
}

// FilesRetained reports whether the engine has stopped rewriting its files, because deleting them has long freed no space.
func (e *Engine) FilesRetained() bool {
	r := e.reclaimer.retention.active()
	return r != nil && r.Pause >= reportedPause
}
