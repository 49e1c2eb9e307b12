package storage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// A defragmentation is one pass of the reclaimer over the engine, for any number of requests.
type defragmentation struct {
	done chan struct{}
	err  error // is set before done is closed
}

// Compact frees the space of all deleted data, and waits until that is done. It rewrites only spans with garbage, in
// steps that fit the free space. The work continues if ctx ends, and concurrent calls share it.
func (e *Engine) Compact(ctx context.Context) error {
	d := e.reclaimer.request()
	select {
	case <-d.done:
		return cmp.Or(e.Err(), d.err)
	case <-e.working.Done():
		return cmp.Or(e.Err(), ErrClosed)
	case <-ctx.Done():
		return ctx.Err()
	}
}

// request returns the next defragmentation. One that is running may have passed the caller's garbage already.
func (r *reclaimer) request() *defragmentation {
	r.mu.Lock()
	if r.pending == nil {
		r.pending = &defragmentation{done: make(chan struct{})}
	}
	d := r.pending
	r.mu.Unlock()
	r.wakeNow()
	return d
}

var errAwaitsRepair = &ids.UnavailableError{
	Reason: "a corrupt file on this node awaits repair, and its space cannot be freed before; repeat the defragmentation later",
}

var errGarbageRemains = errors.New(
	"failed to free all space: data is being deleted faster than it is freed; repeat the defragmentation when there are fewer writes")

// stepsPerSlab is enough for a defragmentation even if each step takes one slab, and Pebble first only moves its table.
var stepsPerSlab = threshold.New("storage.stepsPerSlab", 4, 4)

// firstStepHalvings is how often the usual size of a step is halved for the first step of a defragmentation.
var firstStepHalvings = threshold.New("storage.firstStepHalvings", probeHalvings, 0)

// defragment takes steps until no span has garbage. Concurrent writes can make garbage faster than that, so it leaves
// alone the spans that it has cleaned, and takes at most stepsPerSlab full-sized steps for each slab.
//
// Its first steps are small, because a snapshot of the file system shows only once a step has lost space to it.
func (r *reclaimer) defragment(ctx context.Context) error {
	r.defragmenting = true
	defer func() { r.defragmenting = false }()
	if err := r.emptyWAL(); err != nil {
		return err
	}
	// The operator may know that an earlier verdict is wrong, so the request gets a probe of its own.
	began := time.Now()
	r.retention.endPause()
	s, sp, err := r.survey(ctx)
	if err != nil {
		return err
	}
	d := demand{ratio: cleanRatio, local: true}
	before := r.e.measureUsage()
	halvings := firstStepHalvings.Get()
	var previous *step
	var incomplete error
	stepsLeft := stepsPerSlab.Get() * len(s.slabs)
	for {
		sp.stepHalvings = max(sp.stepHalvings, halvings)
		st := s.plan(d, sp)
		r.retention.guardReserve(&sp, st, began)
		fullSized := sp.stepHalvings == 0
		finished := false
		switch {
		case r.e.Damage.pending():
			return errAwaitsRepair
		case sp.retained && r.e.FilesRetained():
			return errFilesRetained
		case st == nil:
			return errors.Join(incomplete, s.checkFit(d, sp), r.awaitSpace(ctx, before))
		case stepsLeft == 0:
			return errGarbageRemains
		case sp.retained:
			if !clock.Sleep(ctx, probePauseMin) {
				return ctx.Err()
			}
		case st.futileAfter(previous):
			incomplete = errNothingFreed
			d.skip = append(d.skip, st.keys())
		case sp.blocked():
			if !clock.Sleep(ctx, surveyPause) {
				return ctx.Err()
			}
		default:
			if finished, err = r.take(ctx, st, sp); err != nil {
				return err
			}
		}
		if s, sp, err = r.survey(ctx); err != nil {
			return err
		}
		if finished {
			if fullSized {
				stepsLeft--
			}
			if halvings > 0 {
				halvings-- // a larger step may succeed where this one has not, so it does not count as futile
			} else {
				previous = st
			}
			if s.garbageIn(st.keys()) < st.garbage/2 {
				d.skip = append(d.skip, st.keys())
			}
		}
	}
}

// awaitSpace returns an error if the files that a defragmentation has replaced keep their space. It judges all steps
// together, because there may have been too few for the probes to decide. Some file systems free space late.
func (r *reclaimer) awaitSpace(ctx context.Context, before diskUsage) error {
	if r.retention.stepsFreeSpace() {
		return nil // any growth of others' usage has another cause
	}
	deadline := time.Now().Add(reportedPause)
	leastBytes := leastGain(r.e.memTableBytes(), true)
	after := r.e.measureUsage()
	replacedBytes := after.deleted - before.deleted
	for ; after.retainedSince(before, replacedBytes, leastBytes); after = r.e.measureUsage() {
		if time.Now().After(deadline) {
			return errFilesRetained
		}
		if !clock.Sleep(ctx, probePauseMin) {
			return ctx.Err()
		}
	}
	return nil
}

func (s *survey) garbageIn(keys pebble.KeyRange) int64 {
	_, garbage := s.sum(func(s *slab) bool { return s.overlaps(keys) })
	return garbage
}

// checkFit returns an error if garbage remains because its slab is too large for the free space.
func (s *survey) checkFit(d demand, sp space) error {
	for i := range s.slabs {
		if left := &s.slabs[i]; d.accepts(left) && !sp.fits(left) {
			return fmt.Errorf("failed to rewrite a table: it needs %d MiB of free disk space; "+
				"remove other files from the disk or enlarge it, and repeat the defragmentation", 2*left.live()>>20+1)
		}
	}
	return nil
}
