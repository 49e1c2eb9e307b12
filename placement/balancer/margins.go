package balancer

import (
	"math"

	"github.com/pontoon-kv/pontoon/placement/internal/copyset"
)

// Each node has a quota of its pool's weight (quota.go), and may miss it by a margin. Beyond that it has a defect, and the
// pool gets a new layout. Large ranges make balance coarse, because a finer one would need more ranges and more copies:
//
//	below the quota   up to half of it, or a small range
//	above the quota   up to half of it, or the largest range, but no more than the node's disk and CPUs can spare
//
// With ranges that weigh 1 each, both margins are Settings.Tolerance. A new layout uses only half of the margins, so that
// it lasts while the data grows.

// newLayoutSlack is the part of the margins that a new layout or an exchange may use.
const newLayoutSlack = 0.5

// coarse reports whether the pool has ranges that could be halved.
func (o *pool) coarse() bool { return float64(o.heaviest) > math.Round(o.smallWeight) }

// piece returns the weight of the largest range that would remain if all were halved as often as possible.
func (o *pool) piece() int { return min(o.heaviest, int(math.Round(o.smallWeight))) }

// slack returns the usual margin of node n, as a fraction of its quota. The heavier the ranges, the closer it gets to a
// half. Weights are rounded, so it stays a little below.
func (o *pool) slack(n int32) float64 {
	mean := float64(o.weight) / float64(len(o.ranges))
	slack := (1-1/mean)/2 - 1/o.quota[n]
	if o.smallWeight > smallWeight { // one node may have all the padding, and still needs half its share of the data
		return min(slack, 0.5-paddingMax)
	}
	return slack
}

// beyond returns by how much a weight misses the quota of node n, beyond a part of a margin. The margin is a fraction of the
// quota. Missing it by less than one range of the given weight is always accepted.
func (l *ledger) beyond(o *pool, n int32, placed int, part, margin float64, piece int) int {
	tolerance := max(part*max(l.set.Tolerance, margin), (float64(piece)-0.001)/o.quota[n])
	return l.inLayout(o, n).Excess(placed, tolerance)
}

// distance returns by how much node n misses its quota if it holds a weight, beyond a part of its margin.
func (l *ledger) distance(o *pool, n int32, placed int, part float64) int {
	switch {
	case o.quota[n] == 0:
		return placed
	case float64(placed) <= o.quota[n]:
		return l.beyond(o, n, placed, part, o.slack(n), o.piece())
	}
	return max(l.beyond(o, n, placed, part, o.slack(n), o.heaviest), l.overload(o, n, placed, part))
}

// overload is the distance of a node that holds more than it can spare the disk space or the CPUs for.
func (l *ledger) overload(o *pool, n int32, placed int, part float64) int {
	if o.quota[n] == 0 || float64(placed) <= o.quota[n] {
		return 0
	}
	margin := math.Inf(1)
	// The margin is half of the room that the node would have at its quota, so it shrinks as the cluster fills up, and all
	// nodes run short at about the same time. While a node is away, the others use extra space for the logs that it misses.
	if !l.away {
		margin = (o.ceiling[n]/o.quota[n] - 1) / 2
	}
	if l.nodes[n].limited { // it cannot serve much more than its share
		margin = min(margin, o.slack(n)/2)
	}
	if math.IsInf(margin, 1) {
		return 0
	}
	return l.beyond(o, n, placed, part, margin, o.piece())
}

// setCeilings computes the weight at which each node would accept no more replicas. It ignores compression, so with
// compressible data a node sheds earlier than it has to, but never below its quota.
func (l *layout) setCeilings(o *pool) {
	o.ceiling = make([]float64, len(l.ledger.nodes))
	for n := range l.ledger.nodes {
		o.ceiling[n] = l.ledger.nodes[n].spare(l.set.FreeMin) * o.smallWeight / float64(l.set.SplitBytes)
	}
	// Free space reflects where the replicas are now, and not where queued moves take them.
	for _, i := range o.ranges {
		weight := float64(l.survey.weight(i))
		for _, rep := range l.survey.replicasOf(i) {
			o.ceiling[rep.node()] += weight
		}
	}
}

// excess is like distance, but a busy node may hold little: it gives up small, busy ranges without a large one in return.
func (l *ledger) excess(o *pool, n int32, placed int, part float64) int {
	if l.nodes[n].strained && o.coarse() && float64(placed) < o.quota[n] {
		return 0
	}
	return l.distance(o, n, placed, part)
}

// defects returns what is wrong with a layout in which the nodes hold these weights.
func (l *ledger) defects(o *pool, weights []int, pairs *copyset.Pairs) copyset.Defects {
	d := copyset.Defects{Pairs: max(pairs.Len()-copyset.PairBudget(o.usable, o.target), 0)}
	for n, weight := range weights {
		d.Replicas += l.excess(o, int32(n), weight, 1)
	}
	return d
}

// needsLayout reports whether a pool's layout has to change. Large ranges move only for the defects that justify a split.
// Other nodes may hold more than their margins, because they have taken the busy ranges of hot ones. In simulations, a
// layout that corrected this kept one hot spot in eight from being relieved.
func (l *ledger) needsLayout(o *pool) bool {
	d := l.defects(o, o.placed, o.pairs)
	for n, quota := range o.quota {
		if quota == 0 && o.placed[n] > 0 {
			return true
		}
	}
	unevenSmallRanges := d.Replicas > 0 && !o.coarse()
	return d.Pairs > 0 || o.needsPieces || unevenSmallRanges
}

// needsPiece reports whether node n has a defect that justifies a split: it holds too little, or is overloaded.
func (l *ledger) needsPiece(o *pool, n int32) bool {
	switch {
	case l.away && o.placed[n] > 0: // that may have raised its quota for the moment
		return false
	case float64(o.placed[n]) < o.quota[n]:
		return l.excess(o, n, o.placed[n], 1) > 0
	}
	return l.overload(o, n, o.placed[n], 1) > 0
}
