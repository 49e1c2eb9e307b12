package link

import (
	"bytes"
	"math"
	"slices"
	"sort"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// sideMin is the share of a span's bytes that a boundary near its middle leaves on each side.
const sideMin = 0.3

// run is the adjacent ranges with indexes in [from, to).
type run struct{ from, to int }

func (r run) has(i int) bool { return r.from <= i && i < r.to }

// tally assigns the recent samples to ranges, and counts how many of them cross a boundary.
type tally struct {
	ranges []Range
	newest uint64 // the number of the newest sample

	// These are by range. touching has the samples with their first or last key in it, and writes is their sum. crossed
	// is the sum of those that cross its start.
	touching        [][]*placed
	writes, crossed []float64
}

// placed is a sample, and the ranges of its first and its last key.
type placed struct {
	*sample
	number      uint64
	first, last int
}

func newTally(ranges []Range, window []sample, newest uint64) *tally {
	t := &tally{
		ranges: ranges, newest: newest, touching: make([][]*placed, len(ranges)),
		writes: make([]float64, len(ranges)), crossed: make([]float64, len(ranges)+1),
	}
	all := make([]placed, len(window))
	for i := range window {
		s := &window[i]
		p := &all[i]
		*p = placed{sample: s, number: newest - uint64(len(window)-1-i), first: t.rangeOf(s.First), last: t.rangeOf(s.Last)}
		if p.first < 0 {
			continue
		}
		t.touch(p.first, p)
		if p.last != p.first {
			t.touch(p.last, p)
			t.crossed[p.first+1] += float64(s.Writes)
			t.crossed[p.last+1] -= float64(s.Writes)
		}
	}
	accumulate(t.crossed)
	return t
}

func (t *tally) touch(i int, p *placed) {
	t.touching[i] = append(t.touching[i], p)
	t.writes[i] += float64(p.Writes)
}

// accumulate replaces differences by their running sum.
func accumulate(differences []float64) {
	for i := 1; i < len(differences); i++ {
		differences[i] += differences[i-1]
	}
}

// rangeOf returns the last range that starts at or below a key, or -1.
func (t *tally) rangeOf(key []byte) int {
	return sort.Search(len(t.ranges), func(i int) bool { return bytes.Compare(t.ranges[i].Span.Start, key) > 0 }) - 1
}

func (t *tally) span(r run) ids.Span {
	return ids.Span{Start: t.ranges[r.from].Span.Start, End: t.ranges[r.to-1].Span.End}
}

// overlapping returns the ranges that share a key with a span.
func (t *tally) overlapping(span ids.Span) run {
	end := sort.Search(len(t.ranges), func(i int) bool { return bytes.Compare(t.ranges[i].Span.Start, span.End) >= 0 })
	return run{max(t.rangeOf(span.Start), 0), end}
}

// cutAtFixed returns the parts of a run between its fixed boundaries.
func (t *tally) cutAtFixed(r run) (parts []run) {
	start := r.from
	for i := r.from + 1; i <= r.to; i++ {
		if i == r.to || t.ranges[i].Fixed {
			parts = append(parts, run{start, i})
			start = i
		}
	}
	return parts
}

// verdict has the writes of a run, and those that cross its cheapest boundary near the middle.
type verdict struct {
	writes, crossing float64
	squares          float64 // the sum of the squares of the samples' writes
	// These are the same for the samples that the caller has not counted yet.
	newSamples             int
	newWrites, newCrossing float64
	// best is where to split: at the cheapest boundary, or at the leader's choice if that is about as cheap.
	best Boundary
}

// margin returns two standard errors of a measured share. Samples of unequal weights count as fewer equal ones.
func (v *verdict) margin(share float64) float64 {
	return 2 * math.Sqrt(share*(1-share)*v.squares) / v.writes
}

// judge returns the verdict on a run, given the number of the last sample that the caller has counted. ok is false if too
// little is known about its writes or its data.
func (t *tally) judge(r run, counted uint64) (v verdict, ok bool) {
	samples := t.samplesOf(r)
	if len(samples) < samplesMin.Get() {
		return v, false
	}
	keys := t.middleKeys(r)
	if len(keys) == 0 {
		return v, false
	}
	crossed := make([]float64, len(keys)+1)
	newCrossed := make([]float64, len(keys)+1)
	for _, p := range samples {
		writes := float64(p.Writes)
		from, to := p.crosses(r, keys)
		v.writes += writes
		v.squares += writes * writes
		crossed[from] += writes
		crossed[to] -= writes
		if p.number > counted {
			v.newSamples++
			v.newWrites += writes
			newCrossed[from] += writes
			newCrossed[to] -= writes
		}
	}
	accumulate(crossed)
	accumulate(newCrossed)

	v.crossing = slices.Min(crossed[:len(keys)])
	best := slices.Index(crossed, v.crossing)
	v.newCrossing = newCrossed[best]
	if middle, found := slices.BinarySearchFunc(keys, t.ranges[r.from].Middle, bytes.Compare); found {
		share := crossed[middle] / v.writes
		if share-v.margin(share) <= v.crossing/v.writes {
			best = middle
		}
	}
	v.best = Boundary{Key: keys[best], Share: crossed[best] / v.writes}
	return v, true
}

// crosses returns the indexes [from, to) of the sorted keys that the write crosses. A write that leaves the run needs
// two-phase commit anyway, and its other keys are unknown, so it crosses none.
func (p *placed) crosses(r run, keys [][]byte) (from, to int) {
	if !r.has(p.first) || !r.has(p.last) {
		return 0, 0
	}
	above := func(key []byte) int {
		return sort.Search(len(keys), func(i int) bool { return bytes.Compare(keys[i], key) > 0 })
	}
	return above(p.First), above(p.Last)
}

// samplesOf returns each sample that has its first or last key in a run, once.
func (t *tally) samplesOf(r run) (samples []*placed) {
	for i := r.from; i < r.to; i++ {
		for _, p := range t.touching[i] {
			if p.first == i || p.first < r.from {
				samples = append(samples, p)
			}
		}
	}
	return samples
}

// middleKeys returns the sorted boundaries, existing or possible, that leave sideMin of a run's bytes on each side. If
// there are none, it returns the one nearest to the middle. It returns nil while a range of the run is unknown.
func (t *tally) middleKeys(r run) (keys [][]byte) {
	ranges := t.ranges[r.from:r.to]
	total := 0.0
	for i := range ranges {
		if ranges[i].Unknown {
			return nil
		}
		total += float64(ranges[i].Bytes)
	}
	var nearest [][]byte
	nearestSide := -1.0
	consider := func(key []byte, below float64) {
		side := min(below, total-below)
		if side >= sideMin*total {
			keys = append(keys, key)
		} else if side > nearestSide {
			nearest = [][]byte{key}
			nearestSide = side
		}
	}
	below := 0.0
	for i := range ranges {
		size := float64(ranges[i].Bytes)
		if i > 0 {
			consider(ranges[i].Span.Start, below)
		}
		for _, cut := range ranges[i].Cuts {
			consider(cut.Key, below+cut.Below*size)
		}
		below += size
	}
	if keys == nil {
		return nearest
	}
	return keys
}
