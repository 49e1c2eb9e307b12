// Package trend holds what the planner remembers from one plan to the next. Reports are samples: rates fluctuate, and
// sizes include history that the next compaction removes. Moving data on one sample is rarely worth the copy.
//
// Each plan derives new Trends from the last ones and leaves those unchanged, so they can be shared without a lock.
// Only the Limits outlive a placement leader.
package trend

import (
	"bytes"
	"maps"
	"math"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Never is earlier than any time on the planner's clock. The time since then does not overflow.
const Never = time.Duration(math.MinInt64 / 2)

const (
	// A range's load is averaged over loadWindow. If it has risen by more than riseFactor, riseWindow applies, so that
	// a node is relieved within a few reports.
	loadWindow, riseWindow = 10 * time.Second, 2 * time.Second
	riseFactor             = 1.5
	// nodeWindow is longer, because a node's CPU usage and the loads of its ranges are reported at different times.
	nodeWindow = time.Minute
	// slowWindow is the time in which a peak of load fades, and in which new bytes come to count as data.
	slowWindow = time.Hour
	// reliefGap is the time without a hot node that ends a need for relief.
	reliefGap = 5 * time.Minute
)

// Trends are the averages after a plan.
type Trends struct {
	// At is the time of the plan, and Since that of this placement leader's first one.
	At, Since time.Duration
	// ReliefAt is the last time at which a node needed relief. ReliefSince is when that need began, ignoring short gaps.
	ReliefAt, ReliefSince time.Duration
	// UsualLoad is the recent low of a node's mean load, which bursts hardly raise.
	UsualLoad float64
	// Usable is the number of nodes that can keep voters, and ResizedAt the last time at which it changed.
	Usable    int
	ResizedAt time.Duration
	// AwayAt is the last time at which a node was unreachable, drained or unfit.
	AwayAt time.Duration
	// EvenAt is the last time at which no ranges were waiting for a recut.
	EvenAt time.Duration
	Recut  Recut
	// Ranges are in key order.
	Ranges []Range
	Nodes  map[ids.NodeID]Node
	Limits Limits

	// These are the averaged sums of a least-squares fit of the nodes' CPU usage to their work.
	workSquared, workTimesCPUs float64
	// passed is the time since the previous plan.
	passed time.Duration
}

// Range has the trends of a span of keys.
type Range struct {
	Span ids.Span
	// Load is the average work of the leader, and Peak its recent high.
	Load, Peak float64
	// BusyAt is the last time at which the range was too busy to be merged with its left neighbor.
	BusyAt time.Duration
	// ApartAt is the last time at which Obstacle kept the linked ranges apart that begin with this one.
	ApartAt  time.Duration
	Obstacle string
	// TriedAt is the last time at which it was given another leader on a guess.
	TriedAt time.Duration
	// Before has the range's voters at LostAt, when one of them was declared lost. It is nil if none was lately.
	Before []ids.NodeID
	LostAt time.Duration

	// bytes is the last reported size, and settled its recent low, which falls at once and rises slowly. Until sized is
	// set, both are those of the range's predecessor.
	bytes, settled float64
	sized          bool
}

// Node has the trends of a node.
type Node struct {
	// Other is the utilization that its replicas do not explain.
	Other float64
	// StrainedAt is the last time at which it was busy enough to shed leaders.
	StrainedAt time.Duration
}

// Resume returns the trends of a new placement leader, which knows only the stored limits.
func Resume(limits Limits) *Trends {
	return &Trends{At: Never, Since: Never, ReliefAt: Never, ResizedAt: Never, AwayAt: Never, Recut: Recut{At: Never}, Limits: limits}
}

// Next returns the trends for a plan at the given time, without ranges and nodes.
func (t *Trends) Next(now time.Duration) *Trends {
	next := *t
	next.At, next.passed = now, max(now-t.At, 0)
	if t.Since == Never {
		next.Since, next.EvenAt = now, now
	}
	next.Ranges, next.Nodes, next.Limits = nil, make(map[ids.NodeID]Node, len(t.Nodes)), maps.Clone(t.Limits)
	return &next
}

// ObserveRelief records that a node needs relief now.
func (t *Trends) ObserveRelief() {
	if t.At-t.ReliefAt > reliefGap {
		t.ReliefSince = t.At
	}
	t.ReliefAt = t.At
}

// ObserveLoad adds a sample of the mean load of a node.
func (t *Trends) ObserveLoad(mean float64) {
	t.UsualLoad = min(t.UsualLoad+t.weight(slowWindow)*(mean-t.UsualLoad), mean)
}

// ObserveUsable records the number of nodes that can keep voters.
func (t *Trends) ObserveUsable(nodes int) {
	if t.Usable != 0 && t.Usable != nodes {
		t.ResizedAt = t.At
	}
	t.Usable = nodes
}

// weight returns the weight of the newest sample in an exponential average.
func (t *Trends) weight(window time.Duration) float64 {
	return 1 - math.Exp(-t.passed.Seconds()/window.Seconds())
}

// Sample is a range's report. Unmeasured means that its size is not known yet.
type Sample struct {
	Span        ids.Span
	Load, Bytes float64
	// Live is the part of Bytes that is known not to be history.
	Live       float64
	Unmeasured bool
}

// ObserveRanges fills in Ranges from the samples of count ranges in key order. A range inherits the trends of the one
// that had its first key, so they survive splits and merges.
func (t *Trends) ObserveRanges(last *Trends, count int, sample func(i int) Sample) {
	usual, rising, slow := t.weight(loadWindow), t.weight(riseWindow), t.weight(slowWindow)
	t.Ranges = make([]Range, count)
	before := last.Ranges
	for i := range t.Ranges {
		s := sample(i)
		for len(before) > 1 && bytes.Compare(before[1].Span.Start, s.Span.Start) <= 0 {
			before = before[1:]
		}
		r := Range{BusyAt: Never, ApartAt: Never, TriedAt: Never}
		if len(before) > 0 {
			r = before[0]
		}
		switch {
		case len(before) == 0 || !bytes.Equal(r.Span.Start, s.Span.Start) || !bytes.Equal(r.Span.End, s.Span.End):
			r.Span, r.Load, r.Peak, r.sized = s.Span, s.Load, 0, false
			r.TriedAt = Never // the guess was about another load
		case s.Load > riseFactor*r.Load:
			r.Load += rising * (s.Load - r.Load)
		default:
			r.Load += usual * (s.Load - r.Load)
		}
		r.Peak = max(r.Load, r.Peak-slow*r.Peak)
		if !s.Unmeasured {
			r.observeSize(s.Bytes, slow)
			r.settled = max(r.settled, s.Live)
		}
		t.Ranges[i] = r
	}
}

func (r *Range) observeSize(bytes, weight float64) {
	switch {
	case r.sized:
		r.settled = min(r.settled+weight*(bytes-r.settled), bytes)
	case r.bytes > 0: // a new range is assumed to have as much history per byte as its predecessor
		r.settled *= bytes / r.bytes
	default:
		r.settled = bytes
	}
	r.bytes, r.sized = bytes, true
}

// Recent returns the bytes beyond the range's recent low, which a compaction may still remove.
func (r *Range) Recent() float64 {
	if !r.sized {
		return 0
	}
	return r.bytes - r.settled
}

// ObserveWork adds a sample to the estimate of the work that one CPU can do, and returns that, or 0 if it is unknown.
// work and cpus have each node's work and the CPUs that it uses.
func (t *Trends) ObserveWork(work, cpus []float64) float64 {
	var squared, product float64
	for n, w := range work {
		squared, product = squared+w*w, product+w*cpus[n]
	}
	weight := t.weight(nodeWindow)
	t.workSquared += weight * (squared - t.workSquared)
	t.workTimesCPUs += weight * (product - t.workTimesCPUs)
	if t.workTimesCPUs == 0 {
		return 0
	}
	return t.workSquared / t.workTimesCPUs
}

// ObserveNode adds a sample of a node's unexplained utilization, and returns its trends. Other rises only if mayRise is
// set.
func (t *Trends) ObserveNode(last *Trends, id ids.NodeID, other float64, mayRise bool) Node {
	n, known := last.Nodes[id]
	if !known {
		n.StrainedAt = Never
	}
	if mayRise || other < n.Other {
		n.Other += t.weight(nodeWindow) * (max(other, 0) - n.Other)
	}
	t.Nodes[id] = n
	return n
}
