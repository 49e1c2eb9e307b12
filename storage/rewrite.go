package storage

import (
	"bytes"
	"context"
	"math"
	"reflect"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/cockroachkvs"
)

// A step rewrites some adjacent slabs. Pebble has no call for that, so it is a manual compaction with three additions:
//
//   - A marker goes down the levels with it, because Pebble compacts a table of the last level only if something above
//     overlaps it. The marker deletes range keys, of which the engine has none.
//   - All new tables end at the step's bounds. Otherwise a wide table in an upper level would drag its whole span along.
//   - The compaction that reaches the lowest tables copies their separated values into new blob files. Those in the
//     levels above only pass on references.
type step struct {
	first, last []byte // engine keys
	next        []byte // the first key of the following slab; nil after the last slab
	marker      pebble.KeyRange
	level       int // the deepest level of its tables

	live, garbage int64
	// touched is live, and the live bytes of the other slabs that the marker overlaps. Only a key whose versions fill several
	// tables causes such an overlap.
	touched int64

	repetition int // how many identical steps came just before it
}

// stepOver returns the step for the slabs with the indexes [from, to).
func (s *survey) stepOver(from, to int) *step {
	firstSlab, lastSlab := &s.slabs[from], &s.slabs[to-1]
	st := &step{first: firstSlab.first, last: lastSlab.reach, marker: markerOver(firstSlab, lastSlab)}
	if to < len(s.slabs) {
		st.next = s.slabs[to].first
	}
	for i := from; i < to; i++ {
		st.level = max(st.level, s.slabs[i].level)
		st.live += s.slabs[i].live()
		st.garbage += s.slabs[i].garbage()
	}
	for _, overlapped := range s.between(st.marker.Start, st.marker.End) {
		st.touched += overlapped.live()
	}
	st.touched = max(st.touched, st.live)
	return st
}

// markerOver returns a range that overlaps a run of slabs. Its bounds must be bare prefixes. It leaves out the outermost keys
// if it can, because the neighbors may have other versions of them.
func markerOver(first, last *slab) pebble.KeyRange {
	marker := wholePrefixes(first.first, last.last)
	comparer := &cockroachkvs.Comparer
	afterFirstKey := comparer.ImmediateSuccessor(nil, marker.Start)
	if comparer.Compare(afterFirstKey, comparer.Split.Prefix(first.last)) < 0 {
		marker.Start = afterFirstKey
	}
	lastKey := comparer.Split.Prefix(last.last)
	if comparer.Compare(last.first, lastKey) < 0 && comparer.Compare(marker.Start, lastKey) < 0 {
		marker.End = bytes.Clone(lastKey)
	}
	return marker
}

// keys returns the range from the step's first key to the following slab.
func (st *step) keys() pebble.KeyRange {
	if st.next == nil {
		return pebble.KeyRange{Start: st.first, End: wholePrefixes(st.first, st.last).End}
	}
	return pebble.KeyRange{Start: st.first, End: st.next}
}

// rewriter runs steps, and decides for each of Pebble's compactions whether it copies its separated values.
// Pebble's callbacks hold its lock, so they must not wait.
type rewriter struct {
	e       *Engine
	current atomic.Pointer[step] // nil between steps
	// fullAt is the value of storedSoFar at which the room of the last survey is used up.
	fullAt atomic.Int64
	// depthLimit is the MaxBlobReferenceDepth for the compaction that has begun last, apart from oversized ones.
	depthLimit atomic.Int64
	// oversized has the start times, by job ID, of the compactions that have no room to copy, and may not have asked for the
	// limit yet.
	oversized sync.Map
}

// A compaction copies its values if its tables refer to more overlapping blob files than the limit.
const (
	alwaysCopy = 0
	neverCopy  = math.MaxInt32
)

// limitRequestDelayMax is the time within which a compaction asks for its limit, which it does before any I/O. Its first
// table can come much later, if it drops many keys or waits for the repair of a corrupt table.
const limitRequestDelayMax = time.Second

func newRewriter(e *Engine) *rewriter {
	r := &rewriter{e: e}
	r.fullAt.Store(unlimited)
	r.depthLimit.Store(blobDepthMax)
	return r
}

// run takes a step. Calls must not overlap.
func (r *rewriter) run(ctx context.Context, st *step) error {
	r.current.Store(st)
	defer r.current.Store(nil)

	b := r.e.NewBatch()
	defer b.Close()
	b.fail(batchOf(b).RangeKeyDelete(st.marker.Start, st.marker.End, nil))
	if err := b.Commit(false); err != nil {
		return err
	}
	if err := r.e.Flush(); err != nil {
		return err
	}
	start, end := st.first, st.last // both are inclusive, but must differ
	if bytes.Equal(start, end) {
		start, end = st.marker.Start, st.marker.End
	}
	return r.e.guard(func() error { return r.e.db.Compact(ctx, start, end, false) })
}

// spanPolicy is tablesByClass, and also ends tables at the bounds of the current step.
func (r *rewriter) spanPolicy(start []byte) (pebble.SpanPolicy, []byte, error) {
	policy, end, err := tablesByClass(start)
	st := r.current.Load()
	if st == nil {
		return policy, end, err
	}
	for _, bound := range [][]byte{st.first, st.next} {
		ahead := bound != nil && cockroachkvs.Compare(start, bound) < 0
		if ahead && (end == nil || cockroachkvs.Compare(bound, end) < 0) {
			return policy, bound, err
		}
	}
	return policy, end, err
}

// compactionBegins sets the depth limit. Pebble asks for it a moment later, without saying for which compaction. If
// another one begins in between, values that fit are copied needlessly, or the span needs another step.
func (r *rewriter) compactionBegins(info pebble.CompactionInfo) {
	var valueBytes int64
	inStep := false
	st := r.current.Load()
	for _, level := range info.Input {
		for i := range level.Tables {
			t := &level.Tables[i]
			valueBytes += referencedBytes(t)
			keys := pebble.KeyRange{Start: t.Smallest.UserKey, End: t.Largest.UserKey}
			inStep = inStep || st != nil && overlaps(st.marker)(keys)
		}
	}
	switch {
	case inStep && info.Output.Level >= st.level && valueBytes <= r.copyBytesOf(st):
		r.depthLimit.Store(alwaysCopy)
	case valueBytes > r.copyBytesMax():
		r.oversized.Store(info.JobID, time.Now())
	default:
		r.depthLimit.Store(blobDepthMax)
	}
}

// limitTaken is called when a job creates a table or ends. It has its depth limit by then, or needs none.
func (r *rewriter) limitTaken(jobID int) { r.oversized.Delete(jobID) }

// nextDepthLimit returns the limit for a compaction that asks now. If that could be an oversized one, it must not get the
// limit of a step that has begun since: it would copy all of its values, and could fill the disk.
func (r *rewriter) nextDepthLimit() int {
	for _, began := range r.oversized.Range {
		if time.Since(began.(time.Time)) < limitRequestDelayMax {
			return neverCopy
		}
	}
	return int(r.depthLimit.Load())
}

// storedSoFar is at least what writes have added since the start. Each is committed twice: to a Raft log, and as data.
func (r *rewriter) storedSoFar() int64 { return int64(r.e.Written() / 2) }

// setRoom records how much can be added now without making the node full.
func (r *rewriter) setRoom(bytes int64) { r.fullAt.Store(r.storedSoFar() + bytes) }

// room returns at least what can still be added, however long ago the last survey was.
func (r *rewriter) room() int64 { return r.fullAt.Load() - r.storedSoFar() }

// copyBytesMax returns how many bytes of values a regular compaction may copy. That only makes lists faster, so all of
// them together must leave most of the room to writes and to the reclaimer.
func (r *rewriter) copyBytesMax() int64 {
	_, concurrent := optionsOf(r.e).CompactionConcurrencyRange()
	return r.room() / 4 / int64(concurrent)
}

// copyBytesOf returns the most values that the last compaction of a step can refer to. Anything larger is a regular
// compaction that happens to overlap it. A store with only one level has to be compacted as a whole.
func (r *rewriter) copyBytesOf(st *step) int64 {
	return 2 * max(st.touched+st.garbage, optionsOf(r.e).LBaseMaxBytes)
}

// referencedBytes returns the stored size of the separated values of a table. Pebble does not export it; see
// TestPebbleVersion.
func referencedBytes(t *pebble.TableInfo) (total int64) {
	references := field(reflect.ValueOf(t), "blobReferences")
	if references.Kind() != reflect.Slice {
		return 0
	}
	for i := range references.Len() {
		if size := field(references.Index(i), "EstimatedPhysicalSize"); size.CanUint() {
			total += int64(size.Uint())
		}
	}
	return total
}
