package simulate

import (
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// queueSlot is how long a queue writes to one directory before it moves on to the next.
const queueSlot = 5 * time.Minute

// workload changes the load and the size of directories over time.
type workload struct {
	// rng is separate from the simulation's, so that a seed gives the same workload whatever the balancer does.
	rng *rand.Rand
	// dirs are in key order. They exclude those of queues.
	dirs   []*directory
	shifts []*activeShift
	queues []queue
}

// activeShift is the state of a shift.
type activeShift struct {
	*shift
	next  time.Duration // when it begins again
	dirs  []*directory
	until []time.Duration // when it ends in each of dirs
}

// queue is a prefix with rising keys. Its first directories have the data that exists at the start.
type queue struct {
	slots     []*directory
	retention time.Duration
}

const never = time.Duration(math.MaxInt64)

// addData returns the segments of a data set, for a run of the given length.
func (w *workload) addData(d *dataset, length time.Duration) []segment {
	count, q := max(d.Directories, 1), queue{retention: time.Duration(d.Retention)}
	if q.retention > 0 {
		count = int((q.retention+length)/queueSlot) + 2
	}
	all, segments := prefixSpan(d.Prefix), make([]segment, count)
	for i := range segments {
		span := ids.Span{Start: keyAt(all, float64(i)/float64(count)), End: keyAt(all, float64(i+1)/float64(count))}
		g := &segments[i]
		*g = newDirectory(span, d.Size.pick(w.rng), float64(d.ValueSize), rates{d.Writes.pick(w.rng), d.Reads.pick(w.rng)})
		g.dir.linked = float64(d.Linked)
		g.dir.partners = all
		if q.retention == 0 {
			w.dirs = append(w.dirs, g.dir)
			continue
		}
		g.size = g.load.writes * g.dir.valueSize * queueSlot.Seconds()
		q.slots = append(q.slots, g.dir)
	}
	if q.retention > 0 {
		q.update(-1) // just before the start
		for _, dir := range q.slots {
			dir.factor = 0 // or the cluster would settle around a head that never moves
		}
		w.queues = append(w.queues, q)
	}
	return segments
}

// addShift schedules a shift.
func (w *workload) addShift(sh *shift) {
	a := &activeShift{shift: sh, next: time.Duration(sh.At)}
	for _, dir := range w.dirs {
		selects := func(prefix string) bool { return prefixSpan(prefix).Contains(dir.start) }
		if len(sh.Prefixes) == 0 || slices.ContainsFunc(sh.Prefixes, selects) {
			a.dirs = append(a.dirs, dir)
		}
	}
	if sh.Random {
		a.next += a.interval(w.rng)
	}
	a.until = make([]time.Duration, len(a.dirs))
	w.shifts = append(w.shifts, a)
}

// update sets the directories to their state at a time since the start.
func (w *workload) update(now time.Duration) {
	for _, a := range w.shifts {
		for _, dir := range a.dirs {
			dir.factor, dir.extra = 1, rates{}
		}
	}
	for _, a := range w.shifts {
		for a.next <= now {
			a.begin(w.rng)
		}
		a.apply(now)
	}
	for _, q := range w.queues {
		q.update(now)
	}
}

// width returns the number of directories that one occurrence affects.
func (a *activeShift) width() int {
	if a.Directories == 0 {
		return len(a.dirs)
	}
	return min(a.Directories, len(a.dirs))
}

func (a *activeShift) interval(rng *rand.Rand) time.Duration {
	if a.Random {
		return time.Duration(rng.ExpFloat64() * float64(a.Every))
	}
	return time.Duration(a.Every)
}

// begin starts the next occurrence. It replaces an earlier one in the directories that they share.
func (a *activeShift) begin(rng *rand.Rand) {
	end := never
	if a.For.high > 0 {
		end = a.next + a.For.pick(rng)
	}
	first := rng.IntN(len(a.dirs) - a.width() + 1)
	for i := range a.width() {
		a.until[first+i] = end
	}
	if a.Every == 0 {
		a.next = never
	} else {
		a.next += a.interval(rng)
	}
}

func (a *activeShift) apply(now time.Duration) {
	factor := 1 + float64(a.Daily)*math.Sin(2*math.Pi*now.Hours()/24)
	if a.Factor != nil {
		factor *= float64(*a.Factor)
	}
	extra := rates{float64(a.Writes), float64(a.Reads)}.times(1 / float64(a.width()))
	for i, dir := range a.dirs {
		if now < a.until[i] {
			dir.factor, dir.extra = dir.factor*factor, dir.extra.plus(extra)
		}
	}
}

// update keeps the data of the last retention period, and sends all requests to the newest directory.
func (q queue) update(now time.Duration) {
	for i, dir := range q.slots {
		from := time.Duration(i)*queueSlot - q.retention
		to := from + queueSlot
		dir.fill, dir.factor = max(min(to, now)-max(from, now-q.retention), 0).Seconds()/queueSlot.Seconds(), 0
		if from <= now && now < to {
			dir.factor = 1
		}
	}
}
