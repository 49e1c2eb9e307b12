package link

import (
	"bytes"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/cost"
	"github.com/pontoon-kv/pontoon/internal/observe/crossing"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

const (
	// windowMax limits the recent samples. So a span is noticed only if it gets about 1% of the cluster's samples.
	windowMax = 4096
	// reviewWithin is the longest time for which the findings of a review are reused.
	reviewWithin = time.Hour
)

// samplesMin is the least number of samples on which a span is judged. A simulation raises it to find no links.
var samplesMin = threshold.New("link.samplesMin", 32, 32)

// Range is a range of user keys, as its leader has reported it.
type Range struct {
	ID   ids.RangeID
	Span ids.Span
	// Bytes includes history, and LiveBytes does not.
	Bytes, LiveBytes uint64
	// Cuts are in key order. Only large ranges have them. Middle is the cut that the leader prefers.
	Cuts   []crossing.Cut
	Middle []byte
	// Small is set if the range is too small to be halved.
	Small bool
	// Unknown is set while the size or the cuts of the range have yet to be reported.
	Unknown bool
	// Fixed is set if an operator or a rule needs the boundary at its start. No link extends across that.
	Fixed bool
	// Division is the leader's answer if placement has asked it to divide the range's load.
	Division *cost.Division
}

// Finder keeps the recent samples of all nodes, and the links. It is not safe for concurrent use.
type Finder struct {
	window []sample // the oldest first
	// added counts all samples, so it is the number of the newest one. reviewed is its value at the last full review.
	added, reviewed uint64
	reviewedAt      time.Time
	shape           uint64 // of the ranges at that review
	found           Findings
}

// sample is a sample, and when it arrived.
type sample struct {
	crossing.Sample
	at time.Time
}

// NewFinder returns a Finder that continues with the links of an earlier one.
func NewFinder(stored Links) *Finder { return &Finder{found: Findings{Links: stored}} }

// Add adds the samples of a node's report.
func (f *Finder) Add(now time.Time, samples ...crossing.Sample) {
	for _, s := range samples {
		if s.Writes > 0 && bytes.Compare(s.First, s.Last) <= 0 {
			f.window = append(f.window, sample{s, now})
			f.added++
		}
	}
	f.window = f.window[max(len(f.window)-windowMax, 0):]
}

// Idle reports whether a review would find nothing, as in a store whose writes all have one key.
func (f *Finder) Idle() bool {
	severalKeys := func(s sample) bool { return !bytes.Equal(s.First, s.Last) }
	return len(f.found.Links) == 0 && !slices.ContainsFunc(f.window, severalKeys)
}

// Review returns the findings for all user ranges, which are in key order. Ranges with up to mergeMax of current data
// together could become one.
func (f *Finder) Review(now time.Time, ranges []Range, mergeMax uint64) Findings {
	// Old samples must go, or those of a store that has fallen idle would renew its link forever.
	for len(f.window) > 0 && now.Sub(f.window[0].at) > memory {
		f.window = f.window[1:]
	}
	shape := shapeOf(ranges)
	newSamples := f.added-f.reviewed >= uint64(max(len(f.window)/8, 1))
	if newSamples || shape != f.shape || now.Sub(f.reviewedAt).Abs() >= reviewWithin {
		r := review{tally: newTally(ranges, f.window, f.added), now: now, mergeMax: mergeMax}
		f.found.Links = r.links(f.found.Links)
		f.found.Cheapest = r.cheapestBoundaries()
		f.shape = shape
		f.reviewed = f.added
		f.reviewedAt = now
	}
	f.found.Links = withDivisions(f.found.Links, ranges)
	f.found.At = now
	return f.found
}

// shapeOf returns a hash of what makes a review outdated at once. A range that has just become large is about to be halved,
// and so must not wait for its review.
func shapeOf(ranges []Range) (hash uint64) {
	const prime = 1099511628211
	for i := range ranges {
		r := &ranges[i]
		hash = hash*prime + uint64(r.ID)
		for _, flag := range []bool{r.Unknown, r.Fixed, len(r.Cuts) > 0} {
			hash *= prime
			if flag {
				hash++
			}
		}
	}
	return hash
}

// withDivisions returns a copy of the links that records the attempts to divide their ranges.
func withDivisions(links Links, ranges []Range) Links {
	links = slices.Clone(links)
	for i := range ranges {
		r := &ranges[i]
		if r.Division == nil {
			continue
		}
		l := links.Of(r.Span)
		switch {
		case l != nil && len(r.Division.Keys) > 0:
			l.Divisible = true
		case l != nil && r.Division.Obstacle == cost.Crossed && r.Span.Covers(l.Span):
			l.Divisible = false
		}
	}
	return links
}
