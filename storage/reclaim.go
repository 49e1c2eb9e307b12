package storage

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/tasks"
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
	restMax     = 10 * time.Second
	// avoidFor is how long a span is left alone after a step has failed there, so that it does not hold up the others.
	avoidFor = time.Minute
	// flushPause is the least time between two flushes of deletions, each of which adds to the work of compactions.
	flushPause = 5 * time.Second
	// stepTimeout ends the wait for a step that Pebble does not start, because regular compactions go first, or because one
	// of them waits for the repair of a corrupt table.
	stepTimeout = time.Minute
	// estimateTimeout limits the wait for Pebble's estimates of what new tables delete. They usually take milliseconds.
	estimateTimeout = 10 * time.Second
	// removalTimeout limits the wait for Pebble to delete the files that a step has replaced.
	removalTimeout = time.Second
	// roomDrift is the change of the room, as a divisor, that is worth another survey.
	roomDrift = 8
)

// reclaimer is the job that frees disk space. It repeats these steps until nothing is due:
//
//  1. Flush the memtable if it deletes much, because tables and blob files keep that data until then.
//  2. Survey the garbage (garbage.go), and compare it with the space that is left (reclaim_plan.go).
//  3. Rewrite the span that frees the most for what it copies, within the spare space (rewrite.go).
//  4. Check that the disk has gained that space (reclaim_retained.go).
//
// On a full node it also empties the WALs (reclaim_wal.go). A defragmentation does the same, but allows almost no garbage,
// and does not pause. Flushes, compactions, deletions, repairs and changes of the free space wake the job.
type reclaimer struct {
	job
	e        *Engine
	rewriter *rewriter
	manual   bool // only defragmentations run
	// unflushed is roughly how many bytes were deleted since the job's last flush.
	unflushed atomic.Int64
	requested chan struct{} // ends a pause
	// These are from the last survey. garbageBytes leaves out what a step has freed since.
	garbageBytes, excessBytes atomic.Int64
	// collectedBytes is the size of the deletions that collections have written to a tight disk since they last waited.
	collectedBytes atomic.Int64
	followedRoom   atomic.Int64 // when follow last woke the job
	retention      retentionDetector

	// Only the job's goroutine uses these.
	surveyor       surveyor
	pause          time.Duration // before the next survey
	short          bool          // of space, at the last survey
	defragmenting  bool
	flushed        time.Time
	writtenAtFlush uint64
	last           *step // the previous step in the background
	// avoided are the spans in which steps have failed or freed nothing, and avoidedSince is the time of the last one.
	avoided      []pebble.KeyRange
	avoidedSince time.Time

	mu      sync.Mutex
	pending *defragmentation // guarded by mu: requested, and not yet begun
	idle    chan struct{}    // guarded by mu: collections wait until it is closed; nil if none do
}

func newReclaimer(e *Engine, manual bool) *reclaimer {
	r := &reclaimer{
		e: e, manual: manual, rewriter: newRewriter(e), surveyor: surveyor{e: e},
		requested: make(chan struct{}, 1), pause: surveyPause,
	}
	r.run = r.next
	return r
}

// wake makes the job look for garbage. It does not block, so Pebble's callbacks may call it.
func (r *reclaimer) wake() {
	if r.e.started.Load() && !r.manual {
		r.e.wake(&r.job)
	}
}

// wakeNow makes the job run without its pause.
func (r *reclaimer) wakeNow() {
	tasks.Signal(r.requested)
	r.e.wake(&r.job)
}

// follow wakes the job if a new measurement of the room may change what is due.
func (r *reclaimer) follow(room int64) {
	last := r.followedRoom.Load()
	change := max(room-last, last-room)
	significant := max(last/roomDrift, leastGain(r.e.memTableBytes(), true))
	if retention := r.retention.active(); retention != nil {
		significant = retention.Bytes / 2 // their space may have arrived
		if time.Now().After(retention.ProbeAt) {
			significant = 0
		}
	}
	if room < 0 || change >= significant {
		r.followedRoom.Store(room)
		r.wake()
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

// behind reports whether a step is running, and garbage takes more space than is left. Compactions must then not yield the
// disk to requests: at their least rate, the node would be full before the step has ended.
func (r *reclaimer) behind() bool {
	return r.rewriter.current.Load() != nil && r.garbageBytes.Load() > r.rewriter.room()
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
	defer r.retention.save(r.e)
	r.mu.Lock()
	d := r.pending
	r.pending = nil
	r.mu.Unlock()

	if d != nil {
		d.err = r.defragment(ctx)
		close(d.done)
		if r.collectionsWait() {
			r.wake()
		}
		return
	}
	if err := r.advance(ctx); err != nil && ctx.Err() == nil {
		r.e.rare.Warn("failed to free the space of deleted data; will retry", zap.Error(err))
		r.pause = surveyPause
		r.wake()
	}
}

var errNothingFreed = errors.New("rewriting a span has freed nothing")

// advance takes the next step of the background work, if one is due.
func (r *reclaimer) advance(ctx context.Context) error {
	collectionsWait := r.collectionsWait() // if they begin to wait later, the survey may miss their deletions
	if err := r.flushIfDue(); err != nil {
		return err
	}
	s, sp, err := r.survey(ctx)
	if err != nil {
		return err
	}
	if r.walIsGarbage(sp) {
		r.wake()
		return r.emptyWAL()
	}
	if time.Since(r.avoidedSince) >= avoidFor {
		r.avoided = nil
	}
	d := sp.demand()
	d.skip = append(r.e.Damage.keys(), r.avoided...)
	st := s.plan(d, sp)
	r.retention.guardReserve(&sp, st, time.Now().Add(-probePauseMax))
	previous := r.last
	r.last = nil
	stalled := sp.blocked() || sp.retained
	idle := st == nil && !stalled
	// While steps cannot free anything, further deletions may use only half of the reserve.
	if collectionsWait && (idle || stalled && sp.free >= sp.reserve/2) {
		r.resumeCollections()
	}
	if idle {
		r.retention.noteIdle()
	}
	done := st == nil && len(r.avoided) == 0 && !r.collectionsWait()
	switch {
	case done || sp.retained:
		return nil // follow wakes the job for a probe
	case st == nil || sp.blocked():
		r.wake() // neither the end of avoidFor nor the closing of a view does
		return nil
	case st.futileAfter(previous):
		r.avoid(st)
		return errNothingFreed
	}

	began := time.Now()
	finished, err := r.take(ctx, st, sp)
	if err != nil {
		r.avoid(st)
		return err
	}
	r.pause = 0
	if finished {
		r.last = st
		if !sp.urgent() {
			r.pause = min(restPerWork*time.Since(began), restMax)
		}
	}
	r.wake()
	return nil
}

func (r *reclaimer) avoid(st *step) {
	r.avoided = append(r.avoided, st.keys())
	r.avoidedSince = time.Now()
}

// futileAfter reports whether the two steps before this one have changed nothing. One such step can be bad luck; see
// rewriter.compactionBegins. previous may be nil.
func (st *step) futileAfter(previous *step) bool {
	if previous == nil || !bytes.Equal(st.first, previous.first) {
		return false
	}
	if st.level == previous.level && st.live == previous.live && st.garbage == previous.garbage {
		st.repetition = previous.repetition + 1
	}
	return st.repetition >= 2
}

func (r *reclaimer) flushIfDue() error {
	least := leastGain(r.e.memTableBytes(), r.short)
	switch {
	case r.unflushed.Load() < least:
		return nil
	case !r.short && time.Since(r.flushed) < flushPause && !r.collectionsWait():
		r.wake()
		return nil
	}
	return r.flush()
}

func (r *reclaimer) flush() error {
	r.unflushed.Store(0)
	r.flushed = time.Now()
	r.writtenAtFlush = r.e.Written()
	return r.e.Flush()
}

// survey measures garbage and space, and sets what depends on them.
func (r *reclaimer) survey(ctx context.Context) (*survey, space, error) {
	repaired := r.e.Damage.repairedFiles()
	s, err := r.surveyor.survey(repaired)
	for wait := time.Millisecond; err == nil && !s.complete && wait < estimateTimeout/2; wait *= 2 {
		if !clock.Sleep(ctx, wait) {
			return nil, space{}, ctx.Err()
		}
		s, err = r.surveyor.survey(repaired)
	}
	if err != nil {
		return nil, space{}, err
	}
	r.e.Damage.forget(slices.DeleteFunc(repaired, func(name string) bool { return s.obsoleteFiles[name] }))
	sp := r.e.measureSpace(s)
	sp.diskMustGain = sp.limitedByDisk || r.defragmenting
	r.retention.restrict(r.e, &sp)
	r.retention.save(r.e)
	if r.e.Damage.pendingBlobs() {
		s.dropSeparatedGarbage()
	}

	r.garbageBytes.Store(sp.garbage)
	r.excessBytes.Store(max(sp.garbage-max(sp.allowance(), 0), 0))
	r.rewriter.setRoom(min(sp.spare, sp.room) >> sp.stepHalvings)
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
func (r *reclaimer) take(ctx context.Context, st *step, sp space) (finished bool, err error) {
	if sp.diskMustGain {
		// A view that still keeps the files of an earlier step will keep these too, so waiting is of no use then.
		if earlierJudged := r.retention.noteStep(r.e); earlierJudged {
			defer r.awaitVerdict(ctx)
		}
	}
	limited, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	r.unflushed.Store(0) // a step begins with a flush
	err = r.rewriter.run(limited, st)
	if errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	// The next survey comes only after a rest.
	r.garbageBytes.Store(max(r.garbageBytes.Load()-st.garbage, 0))
	return true, nil
}

// awaitVerdict waits briefly until a step can be judged. Pebble deletes its files in the background, once no view needs
// them. If that takes longer, a later survey judges the step.
func (r *reclaimer) awaitVerdict(ctx context.Context) {
	for wait := time.Millisecond; wait < removalTimeout/2; wait *= 2 {
		m := r.e.db.Metrics()
		deleting := m.Table.ObsoleteCount > 0 || m.BlobFiles.ObsoleteCount > 0
		if !deleting && r.retention.review(r.e) {
			return
		}
		if !clock.Sleep(ctx, wait) {
			return
		}
	}
}
