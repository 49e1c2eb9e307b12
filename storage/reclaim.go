package storage

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
)

const (
	// surveyPause lets a run of compactions finish before their garbage is measured. A node that is short of space
	// cannot wait that long.
	surveyPause      = time.Second
	shortSurveyPause = 100 * time.Millisecond
	// restPerWork spreads the work out: unless it is urgent, it runs for a quarter of the time.
	restPerWork = 3
	// flushPause is the least time between two flushes of deletions, each of which adds to the work of compactions.
	flushPause = 5 * time.Second
	// stepTimeout ends the wait for a step that Pebble does not start, because regular compactions go first, or because one
	// of them waits for the repair of a corrupt table.
	stepTimeout = time.Minute
	// estimateTimeout limits the wait for Pebble's estimates of what new tables delete. They usually take milliseconds.
	estimateTimeout = 10 * time.Second
)

// reclaimer is the job that frees disk space. It repeats these steps until nothing is due:
//
//  1. Flush the memtable if it deletes much, because tables and blob files keep that data until then.
//  2. Survey the garbage (garbage.go), and compare it with the space that is left (reclaim_plan.go).
//  3. Rewrite the span that frees the most for what it copies, within the spare space (rewrite.go).
//
// A defragmentation does the same, but allows almost no garbage, and does not pause. Flushes, compactions, deletions and
// repairs wake the job.
type reclaimer struct {
	job
	e        *Engine
	rewriter *rewriter
	// unflushed is roughly how many bytes were deleted since the job's last flush.
	unflushed atomic.Int64
	requested chan struct{} // ends a pause
	// These are from the last survey, for metrics.
	garbageBytes, excessBytes atomic.Int64

	// Only the job's goroutine uses these.
	surveyor surveyor
	pause    time.Duration // before the next survey
	short    bool          // of space, at the last survey
	flushed  time.Time
	last     *step // the previous step in the background

	mu      sync.Mutex
	pending *defragmentation // guarded by mu: requested, and not yet begun
}

// A defragmentation is one pass over the engine, for any number of requests.
type defragmentation struct {
	done chan struct{}
	err  error // is set before done is closed
}

func newReclaimer(e *Engine) *reclaimer {
	r := &reclaimer{
		e: e, rewriter: newRewriter(e), surveyor: surveyor{e: e},
		requested: make(chan struct{}, 1), pause: surveyPause,
	}
	r.run = r.next
	return r
}

// wake makes the job look for garbage. It does not block, so Pebble's callbacks may call it.
func (r *reclaimer) wake() {
	if r.e.started.Load() {
		r.e.wake(&r.job)
	}
}

// noteDeleted records deletions that are in the memtable. They are small, so it might not fill for hours.
func (r *reclaimer) noteDeleted(bytes int64) {
	r.unflushed.Add(bytes)
	r.wake()
}

// noteErased is noteDeleted for all data of a span.
func (r *reclaimer) noteErased(span ids.Span) {
	if size, err := r.e.SpanBytes(span); err == nil && size > 0 {
		r.noteDeleted(int64(size))
	}
}

// Compact frees the space of all deleted data, and waits until that is done. It rewrites only spans with garbage, in
// steps that fit the free space. The work goes on if ctx ends, and concurrent calls share it.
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
	select {
	case r.requested <- struct{}{}:
	default:
	}
	r.wake()
	return d
}

// next pauses, and then runs a defragmentation, or at most one step.
func (r *reclaimer) next(ctx context.Context) {
	timer := time.NewTimer(r.pause)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-r.requested:
	case <-ctx.Done():
		return
	}
	r.mu.Lock()
	d := r.pending
	r.pending = nil
	r.mu.Unlock()

	var err error
	if d != nil {
		err = r.defragment(ctx)
		d.err = err
		close(d.done)
	} else {
		err = r.advance(ctx)
	}
	if err != nil && ctx.Err() == nil {
		r.e.rare.Warn("failed to free the space of deleted data; will retry", zap.Error(err))
		r.pause = retryPauseMax
		r.wake()
	}
}

// advance takes the next step of the background work, if one is due.
func (r *reclaimer) advance(ctx context.Context) error {
	if err := r.flushIfDue(); err != nil {
		return err
	}
	s, sp, err := r.survey(ctx)
	if err != nil {
		return err
	}
	d := sp.demand()
	d.skip = r.e.Damage.keys()
	st := s.plan(d, sp)
	previous := r.last
	r.last = nil
	switch {
	case st == nil:
		return nil
	case sp.blocked():
		r.wake() // closing a view does not
		return nil
	case st.repeats(previous):
		return errors.New("rewriting a span has freed nothing")
	}

	began := time.Now()
	finished, err := r.take(ctx, st)
	if finished {
		r.last = st
	}
	r.pause = restPerWork * time.Since(began)
	if sp.urgent() {
		r.pause = 0
	}
	r.wake()
	return err
}

// repeats reports whether nothing has changed since an earlier step, which may be nil.
func (st *step) repeats(earlier *step) bool {
	if earlier == nil || !bytes.Equal(st.first, earlier.first) {
		return false
	}
	return st.level == earlier.level && st.live == earlier.live && st.garbage == earlier.garbage
}

func (r *reclaimer) flushIfDue() error {
	memTable := int64(optionsOf(r.e).MemTableSize)
	least := memTable / cheapStepDivisor
	if r.short {
		least = memTable / leastStepDivisor
	}
	switch {
	case r.unflushed.Load() < least:
		return nil
	case !r.short && time.Since(r.flushed) < flushPause:
		r.wake()
		return nil
	}
	return r.flush()
}

func (r *reclaimer) flush() error {
	r.unflushed.Store(0)
	r.flushed = time.Now()
	return r.e.Flush()
}

// survey measures garbage and space, and sets what depends on them.
func (r *reclaimer) survey(ctx context.Context) (*survey, space, error) {
	repaired := r.e.Damage.repairedFiles()
	s, err := r.surveyor.survey(repaired)
	for wait := time.Millisecond; err == nil && !s.complete && wait < estimateTimeout/2; wait *= 2 {
		if !pause(ctx, wait) {
			return nil, space{}, ctx.Err()
		}
		s, err = r.surveyor.survey(repaired)
	}
	if err != nil {
		return nil, space{}, err
	}
	r.e.Damage.forget(slices.DeleteFunc(repaired, func(name string) bool { return s.obsoleteFiles[name] }))
	sp := r.e.measureSpace(s)
	if r.e.Damage.pendingBlobs() {
		s.dropSeparatedGarbage()
	}

	r.garbageBytes.Store(sp.garbage)
	r.excessBytes.Store(max(sp.garbage-max(sp.allowance(), 0), 0))
	r.rewriter.copyBytesMax.Store(min(sp.spare, sp.room) / 2)
	r.short = sp.short()
	r.pause = surveyPause
	if r.short {
		r.pause = shortSurveyPause
	}
	return s, sp, nil
}

// dropSeparatedGarbage is for the time in which no compaction copies values. Only deletions can be freed then.
func (s *survey) dropSeparatedGarbage() {
	for i := range s.slabs {
		s.slabs[i].unused = 0
		s.slabs[i].obsolete = false
	}
}

// take runs a step. It is not finished, without an error, if Pebble did not complete it in time.
func (r *reclaimer) take(ctx context.Context, st *step) (finished bool, err error) {
	limited, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	r.unflushed.Store(0) // a step begins with a flush
	err = r.rewriter.run(limited, st)
	if errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil {
		return false, nil
	}
	return err == nil, err
}

var errAwaitsRepair = &ids.UnavailableError{
	Reason: "a corrupt file on this node awaits repair, and its space cannot be freed before; repeat the defragmentation later",
}

// defragment takes steps until no span has garbage. Concurrent writes can make garbage faster than that, so it leaves
// alone the spans that it has cleaned, and limits the number of steps.
func (r *reclaimer) defragment(ctx context.Context) error {
	if err := r.flush(); err != nil {
		return err
	}
	s, sp, err := r.survey(ctx)
	if err != nil {
		return err
	}
	var cleaned []pebble.KeyRange
	for stepsLeft := stepsPerSlab * len(s.slabs); stepsLeft > 0; {
		st := s.plan(demand{ratio: cleanRatio, local: true, skip: cleaned}, sp)
		finished := false
		switch {
		case r.e.Damage.pending():
			return errAwaitsRepair
		case st == nil:
			return nil
		case sp.blocked():
			if !pause(ctx, surveyPause) {
				return ctx.Err()
			}
		default:
			if finished, err = r.take(ctx, st); err != nil {
				return err
			}
		}
		if s, sp, err = r.survey(ctx); err != nil {
			return err
		}
		if !finished {
			continue
		}
		stepsLeft--
		if _, garbage := s.sum(func(s *slab) bool { return s.overlaps(st.keys()) }); garbage < st.garbage/2 {
			cleaned = append(cleaned, st.keys())
		}
	}
	return nil
}

// stepsPerSlab is enough for a defragmentation even if each step takes one slab, and Pebble first only moves its table.
const stepsPerSlab = 4
