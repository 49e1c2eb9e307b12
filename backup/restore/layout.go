package restore

import (
	"bytes"
	"slices"
	"sort"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

const (
	// rangesPerShare is the least number of ranges in a share (see Options.Shares), if the data allow it. Shares differ
	// by up to one range, so smaller ranges balance better.
	rangesPerShare = 16
	// rangeShrinkMax limits the factor by which ranges shrink to reach rangesPerShare: to 1 MiB by default.
	rangeShrinkMax = 48
	// rangeOverhead is the weight of a range besides its data, as a fraction of Options.RangeBytes. It spreads
	// the empty ranges that Options.Splits can make.
	rangeOverhead = 1024
)

// layout divides the keys into ranges, and the ranges into shares of about equal size. The ranges of a share
// are adjacent, so that few of the source's files are read for more than one share.
type layout struct {
	ranges []Extent
	shares []int // the share of each range, ascending
}

// newLayout joins extents into ranges. An extent must start at each of opt.Splits.
func newLayout(opt *Options, extents []Extent) *layout {
	size, limit := total(extents).Bytes, int64(opt.RangeBytes)
	limit = min(max(size/int64(opt.Shares*rangesPerShare), limit/rangeShrinkMax), limit)
	l := &layout{ranges: []Extent{extents[0]}}
	for _, e := range extents[1:] {
		last := &l.ranges[len(l.ranges)-1]
		_, split := slices.BinarySearchFunc(opt.Splits, ids.EtcdKey(e.Start), bytes.Compare)
		if split || last.Bytes > 0 && e.Bytes > 0 && last.Bytes+e.Bytes > limit {
			l.ranges = append(l.ranges, e)
		} else {
			last.add(e)
		}
	}
	overhead := int64(opt.RangeBytes/rangeOverhead + 1)
	all, before := size+overhead*int64(len(l.ranges)), int64(0)
	for _, r := range l.ranges {
		weight := r.Bytes + overhead
		l.shares = append(l.shares, int((before+weight/2)*int64(opt.Shares)/all))
		before += weight
	}
	return l
}

func (e *Extent) add(o Extent) {
	e.Bytes += o.Bytes
	e.Read += o.Read
	e.Space += o.Space
}

func total(extents []Extent) (sum Extent) {
	for _, e := range extents {
		sum.add(e)
	}
	return sum
}

// cuts returns the user keys at which ranges begin, except for the first.
func (l *layout) cuts() (out [][]byte) {
	for _, r := range l.ranges[1:] {
		out = append(out, ids.EtcdKey(r.Start))
	}
	return out
}

// find returns the index of the range with a user key.
func (l *layout) find(key []byte) int {
	return sort.Search(len(l.ranges)-1, func(i int) bool {
		return bytes.Compare(ids.EtcdKey(l.ranges[i+1].Start), key) > 0
	})
}

func (l *layout) span(i int) ids.Span {
	if i == len(l.ranges)-1 {
		return ids.Span{Start: l.ranges[i].Start, End: ids.UserSpace.End}
	}
	return ids.Span{Start: l.ranges[i].Start, End: l.ranges[i+1].Start}
}

// widen returns the keys of all ranges that overlap a span.
func (l *layout) widen(span ids.Span) ids.Span {
	last := sort.Search(len(l.ranges), func(i int) bool { return bytes.Compare(l.ranges[i].Start, span.End) >= 0 }) - 1
	return ids.Span{Start: l.ranges[l.find(ids.EtcdKey(span.Start))].Start, End: l.span(last).End}
}

// local returns the keys of a node's shares in as few spans as possible, and their size.
func (l *layout) local(has func(share int) bool) (spans []ids.Span, size Extent) {
	for i, r := range l.ranges {
		if has(l.shares[i]) {
			spans = cover(spans, l.span(i))
			size.add(r)
		}
	}
	return spans, size
}

// cover adds a span to sorted spans, and joins those that overlap or touch.
func cover(spans []ids.Span, s ids.Span) []ids.Span {
	i := sort.Search(len(spans), func(i int) bool { return bytes.Compare(spans[i].End, s.Start) >= 0 })
	j := i
	for ; j < len(spans) && bytes.Compare(spans[j].Start, s.End) <= 0; j++ {
		if bytes.Compare(spans[j].Start, s.Start) < 0 {
			s.Start = spans[j].Start
		}
		if bytes.Compare(spans[j].End, s.End) > 0 {
			s.End = spans[j].End
		}
	}
	return slices.Replace(spans, i, j, s)
}
