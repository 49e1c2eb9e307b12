package link

import (
	"bytes"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/crossing"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// review decides which links go on, and which begin.
type review struct {
	*tally
	now      time.Time
	mergeMax uint64
}

// links returns the successors of the old links, and the new ones.
func (r *review) links(old Links) Links {
	var links Links
	for _, l := range old {
		links = r.appendContinued(links, l)
	}
	for _, group := range r.groups() {
		for _, found := range r.linkedIn(group) {
			links = r.insert(links, found)
		}
	}
	return links
}

// appendContinued appends what remains of a link after the newest samples, and after changes of the ranges. A link grows
// with a range that has absorbed its neighbor, and is divided by a fixed boundary.
func (r *review) appendContinued(links Links, old Link) Links {
	for _, part := range r.cutAtFixed(r.overlapping(old.Span)) {
		l := old
		l.Span = r.span(part)
		if v, ok := r.judge(part, l.counted); ok && v.newSamples >= samplesMin.Get() {
			l.addEvidence(r.now, v.newWrites, v.newCrossing)
			l.counted = r.newest
		}
		if r.abandoned(part) {
			continue
		}
		switch last := len(links) - 1; {
		case last >= 0 && links[last].Span.Overlaps(l.Span): // an operator has merged ranges of both
			links[last].Span = ids.Hull(links[last].Span, l.Span)
		case !l.ended(r.now) && storable(links, l):
			links = append(links, l)
		}
	}
	return links
}

// abandoned reports whether a link has become one small range without writes, like that of a deleted tenant. It would only
// keep that range from merging with its neighbors.
func (r *review) abandoned(ranges run) bool {
	first := &r.ranges[ranges.from]
	single := ranges.to-ranges.from == 1
	knownSmall := first.Small && !first.Unknown
	return single && knownSmall && r.writes[ranges.from] == 0
}

func storable(links Links, l Link) bool {
	return len(links) < linksMax && max(len(l.Span.Start), len(l.Span.End)) <= boundMax
}

// groups returns the runs of ranges that Txns tie together. A boundary separates two runs if few of the writes on either
// side of it cross it. So a linked store does not draw in its unrelated neighbors.
func (r *review) groups() (groups []run) {
	start := 0
	for i := 1; i <= len(r.ranges); i++ {
		if i < len(r.ranges) && r.crossed[i] > crossing.Max*min(r.writes[i-1], r.writes[i]) {
			continue
		}
		groups = append(groups, r.cutAtFixed(run{start, i})...)
		start = i
	}
	return groups
}

// linkedIn returns the links that recent samples show in a group. If the group cannot become one range, ranges that are
// linked by themselves come first, because those can be kept whole.
func (r *review) linkedIn(group run) (found Links) {
	whole, linked := r.linkOf(group)
	if linked && r.fits(group) {
		return Links{whole}
	}
	for i := group.from; i < group.to && group.to-group.from > 1; i++ {
		if l, ok := r.linkOf(run{i, i + 1}); ok {
			found = append(found, l)
		}
	}
	if linked && found == nil {
		return Links{whole}
	}
	return found
}

// linkOf returns a new link for some ranges, if their samples leave no doubt.
func (r *review) linkOf(ranges run) (_ Link, ok bool) {
	v, ok := r.judge(ranges, r.newest)
	if !ok || v.crossing/v.writes-v.margin(crossing.Max) <= crossing.Max {
		return Link{}, false
	}
	return Link{Span: r.span(ranges), Since: r.now, SampledAt: r.now, Writes: v.writes, Crossing: v.crossing, counted: r.newest}, true
}

func (r *review) fits(ranges run) bool {
	var live uint64
	for i := ranges.from; i < ranges.to; i++ {
		live += r.ranges[i].LiveBytes
	}
	return live <= r.mergeMax
}

// mayStayWhole reports whether a span is one range, or could become one.
func (r *review) mayStayWhole(span ids.Span) bool {
	ranges := r.overlapping(span)
	return ranges.to-ranges.from == 1 || r.fits(ranges)
}

// insert adds a new link. It absorbs those that it overlaps, if the result may stay whole. Like linkedIn, it prefers a part
// that may stay whole to a link that may not.
func (r *review) insert(links Links, found Link) Links {
	if outer := links.Of(found.Span); outer != nil {
		if r.mayStayWhole(outer.Span) || !r.mayStayWhole(found.Span) {
			return links
		}
		links = slices.DeleteFunc(links, func(l Link) bool { return l.Span.Covers(found.Span) })
	}
	var others Links
	for _, l := range links {
		if !l.Span.Overlaps(found.Span) {
			others = append(others, l)
			continue
		}
		found.Span = ids.Hull(found.Span, l.Span)
		found.Writes += l.Writes
		found.Crossing += l.Crossing
		found.Divisible = found.Divisible || l.Divisible
	}
	absorbs := len(others) < len(links)
	if absorbs && !r.mayStayWhole(found.Span) || !storable(others, found) {
		return links
	}
	at, _ := slices.BinarySearchFunc(others, found.Span.Start, func(l Link, key []byte) int { return bytes.Compare(l.Span.Start, key) })
	return slices.Insert(others, at, found)
}

// cheapestBoundaries returns the value of Findings.Cheapest.
func (r *review) cheapestBoundaries() map[ids.RangeID]Boundary {
	cheapest := map[ids.RangeID]Boundary{}
	for i := range r.ranges {
		if v, ok := r.judge(run{i, i + 1}, r.newest); ok {
			cheapest[r.ranges[i].ID] = v.best
		}
	}
	return cheapest
}
