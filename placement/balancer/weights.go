package balancer

import (
	"cmp"
	"math"
	"slices"

	"github.com/pontoon-kv/pontoon/placement/internal/copyset"
)

// A layout balances the weights of ranges. With a fixed range size, each weighs 1, so it balances their number. On demand,
// ranges differ a hundredfold, and one weighs as much as the pieces that it could be split into. Neither a split nor a merge
// then changes what a node holds, and so neither causes a move.
//
// Large ranges make balance coarse. A layout changes only when a node holds less than half its share, and then gives it
// at least three quarters, so that it lasts while the data grows.

const (
	// smallWeight is the weight of a range of Settings.SplitBytes.
	smallWeight = 16
	// unitsMin is the least number of units per node in which a layout is computed. More units would balance better, but
	// need more copysets and ranges.
	unitsMin = 4
	// newLayoutSlack is the part of the accepted distance from the quotas that a new layout or an exchange may use.
	newLayoutSlack = 0.5
)

// weightOf returns the weight of a range. History does not count, because it comes and goes.
func (l *ledger) weightOf(r *Range) int {
	if !l.set.OnDemand {
		return 1
	}
	return max(int((smallWeight*r.liveBytes()+l.set.SplitBytes/2)/l.set.SplitBytes), 1)
}

func (s *survey) weight(i int32) int { return s.ledger.weightOf(&s.ranges[i]) }

// light reports whether range i is as small as those that move for a merge.
func (s *survey) light(i int32) bool { return s.weight(i) <= smallWeight/4 }

// excess is like distance, but a busy node may hold little: it gives up small, busy ranges without a large one in return.
func (l *ledger) excess(o *pool, n int32, placed int, part float64) int {
	if l.nodes[n].strained && o.coarse() && float64(placed) < o.quota[n] {
		return 0
	}
	return l.distance(o, n, placed, part)
}

// distance returns by how much a node misses its quota if it holds a weight, beyond a part of what is accepted.
func (l *ledger) distance(o *pool, n int32, placed int, part float64) int {
	node := l.inLayout(o, n)
	if node.Quota == 0 {
		return placed
	}
	// The heavier the ranges, the closer the slack gets to half the quota. Weights are rounded, so it stays a little below.
	mean := float64(o.weight) / float64(len(o.ranges))
	slack, piece := (1-1/mean)/2-1/node.Quota, min(o.heaviest, smallWeight)
	switch over := float64(placed) > node.Quota; {
	case over && l.nodes[n].limited: // it cannot serve much more than its share
		slack /= 2
	case over:
		piece = o.heaviest
	}
	return node.Excess(placed, max(part*max(l.set.Tolerance, slack), (float64(piece)-0.001)/node.Quota))
}

// defects returns what is wrong with a layout in which the nodes hold these weights.
func (l *ledger) defects(o *pool, weights []int, pairs *copyset.Pairs) copyset.Defects {
	d := copyset.Defects{Pairs: max(pairs.Len()-copyset.PairBudget(o.usable, o.target), 0)}
	for n, weight := range weights {
		d.Replicas += l.excess(o, int32(n), weight, 1)
	}
	return d
}

// coarse reports whether the pool has large ranges. A node that holds too much is then left to the exchanges for bytes.
func (o *pool) coarse() bool { return o.heaviest > smallWeight }

// needsLayout reports whether a pool's layout has to change.
func (l *ledger) needsLayout(o *pool) bool {
	d := l.defects(o, o.placed, o.pairs)
	for n, quota := range o.quota {
		if quota == 0 && o.placed[n] > 0 {
			return true
		}
	}
	return d.Pairs > 0 || o.needsPieces || d.Replicas > 0 && !o.coarse()
}

// needsPiece reports whether node n has a defect that justifies a split: it holds too little, or more than it can serve.
func (l *ledger) needsPiece(o *pool, n int32) bool {
	if l.away && o.placed[n] > 0 { // that may have raised its quota for the moment
		return false
	}
	return o.quota[n] > 0 && (float64(o.placed[n]) < o.quota[n] || l.nodes[n].limited) && l.excess(o, n, o.placed[n], 1) > 0
}

// weighed reports whether the weights of a pool are known well enough to change its layout. A range without a quorum does
// not count: it might never be measured.
func (l *layout) weighed(o *pool) bool {
	unknown := 0
	for _, i := range o.ranges {
		if l.set.OnDemand && l.survey.ranges[i].Unmeasured && !l.survey.lostQuorum(i) {
			unknown += o.heaviest
		}
	}
	return float64(unknown) <= l.set.Tolerance*float64(o.weight)/2
}

// unit returns the weight in which a pool's layout is computed: that of its largest range, unless the nodes would hold too
// few of those.
func (o *pool) unit() int {
	unit := o.heaviest
	for _, quota := range o.quota {
		if quota > 0 {
			unit = min(unit, max(int(quota/unitsMin), 1))
		}
	}
	return unit
}

// solve returns a better layout. It shifts whole units, because a copyset for less weight than a range has could not be
// filled.
func (o *pool) solve(problem *copyset.Problem, index *setIndex) []copyset.Set {
	unit := o.unit()
	if unit == 1 {
		return problem.Solve(index.sets)
	}
	units := func(weight int) int { return (weight + unit/2) / unit }
	var rounded, light []copyset.Set
	total := 0
	for _, s := range index.sets {
		if total += units(s.Ranges); units(s.Ranges) > 0 {
			rounded = append(rounded, copyset.Set{Nodes: s.Nodes, Ranges: units(s.Ranges)})
		} else {
			light = append(light, s)
		}
	}
	coarse := *problem
	coarse.Nodes = slices.Clone(problem.Nodes)
	for n := range coarse.Nodes {
		coarse.Nodes[n].Quota *= float64(total) / float64(o.weight)
	}
	better, pairs := coarse.Solve(rounded), copyset.NewPairs(len(o.quota))
	for at, s := range better {
		now := index.sets[index.of(s.Nodes)].Ranges
		better[at].Ranges = now + (s.Ranges-units(now))*unit
		pairs.Add(s.Nodes, 1)
	}
	for _, s := range light { // the solver has not seen these, and they stay if they can
		listed := slices.ContainsFunc(better, func(b copyset.Set) bool { return slices.Equal(b.Nodes, s.Nodes) })
		if !listed && problem.Valid(s.Nodes) && pairs.Len()+pairs.New(s.Nodes) <= problem.PairsMax {
			better = append(better, s)
			pairs.Add(s.Nodes, 1)
		}
	}
	return better
}

// halveForLayout asks to halve one range for each of some nodes that no whole range suits: the largest that could help, if it
// exceeds the layout's unit. It reports whether there is any.
func (l *layout) halveForLayout(o *pool, nodes []int32) (wanted bool) {
	unit := o.unit()
	large := slices.DeleteFunc(slices.Clone(o.ranges), func(i int32) bool {
		return l.survey.weight(i) <= unit || l.survey.marks[i]&misreplicated != 0 || !l.survey.halvable(i)
	})
	slices.SortStableFunc(large, func(i, j int32) int { return cmp.Compare(l.survey.weight(j), l.survey.weight(i)) })
	for _, n := range nodes {
		gives, reason := float64(o.placed[n]) > o.quota[n], " needs a part of the range for its share of the data"
		if gives {
			reason = " holds more data than it can serve"
		}
		at := slices.IndexFunc(large, func(i int32) bool { return l.survey.hasReplica(i, n) == gives })
		if at >= 0 && l.ledger.needsPiece(o, n) {
			wanted = l.survey.wantHalf(large[at], l.ledger.nodes[n].title()+reason)
			large = slices.Delete(large, at, at+1)
		}
	}
	return wanted
}

// placeRest finds sets for the large ranges that fit nowhere, but whose own set is not in the new layout. Each takes the
// set that needs the fewest copies, and among those the one that lacks the most.
func (a *assignment) placeRest(all []int32) {
	a.match(func(i int32) int32 {
		best, most := int32(-1), math.MinInt
		if slices.Contains(all, a.sets[i]) {
			return best
		}
		for _, s := range all {
			nodes := a.index.sets[s].Nodes
			if common := a.survey.replicasOn(i, nodes); (common > most || common == most && a.need[s] > a.need[best]) && a.mayMove(i, nodes) {
				best, most = s, common
			}
		}
		return best
	})
}
