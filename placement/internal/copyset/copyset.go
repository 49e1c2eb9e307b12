// Package copyset computes layouts: a few sets of nodes, and how many ranges each set holds.
//
// Two nodes that share a range can cost it its quorum. If replicas are placed independently, that is soon true
// of any two nodes. A layout keeps the number of such pairs linear in the number of nodes, gives each node its
// quota of replicas, and differs little from the present one. See Cidon et al., "Copysets: Reducing the
// Frequency of Data Loss in Cloud Storage" (USENIX ATC 2013).
//
// Nodes are indexes. The package knows neither individual ranges nor failure domains, and is deterministic.
package copyset

import (
	"cmp"
	"math"
	"slices"
)

// Set is a copyset.
type Set struct {
	Nodes []int32 // sorted
	// Ranges is the number of its ranges. A caller may count a large range as several.
	Ranges int
}

// Node is what a layout should give to a node.
type Node struct {
	// Quota is the node's fair number of replicas.
	Quota float64
	// Closed nodes accept no replicas. Their quota is at most what they hold.
	Closed bool
}

// Problem describes the layout that a cluster needs.
type Problem struct {
	Nodes []Node
	// Order lists the nodes so that those of each failure domain are adjacent.
	Order []int32
	// Size is the number of nodes in a set.
	Size int
	// Tolerance is the accepted distance of a node from its quota, as a fraction of the quota.
	Tolerance float64
	// PairsMax bounds the pairs of nodes that share a set.
	PairsMax int
	// Spread reports whether a set spans enough failure domains.
	Spread func(nodes []int32) bool
}

// PairBudget returns the number of node pairs that may share a range. A chain of sets, which can balance any
// cluster, needs size-1 pairs per node. Spare pairs let a layout change by moving less data, and a larger
// cluster can afford more of them. A cluster with up to twice as many nodes as replicas has no limit.
func PairBudget(nodes, size int) int {
	spare := min(float64(nodes)/140, 1)
	return max(int(float64((size-1)*nodes)*(1+spare)), size*(2*size-1))
}

// Defects counts what is wrong with a layout.
type Defects struct {
	// Replicas is the number of replicas that nodes have too many or too few, beyond the tolerance.
	Replicas int
	// Pairs is the number of node pairs beyond the budget.
	Pairs int
}

// Total is 0 for a layout that needs no change.
func (d Defects) Total() int { return d.Replicas + d.Pairs }

// Excess returns by how many replicas a node's load misses its quota, beyond a tolerance. Rounding the quota
// up or down is always accepted.
func (n Node) Excess(load int, tolerance float64) int {
	off := float64(load) - n.Quota
	if off < 0 && n.Closed {
		return 0
	}
	return max(int(math.Ceil(math.Abs(off)-max(tolerance*n.Quota, 0.999))), 0)
}

// solutionsMax is the number of flawless layouts among which Solve picks the cheapest.
const solutionsMax = 4

// Solve returns a layout for the ranges of the current one, whose sets may be invalid. If it finds none
// without defects, it returns the one with the fewest.
//
// It first tries to shift ranges between the current sets. It then releases more and more of them, and lays
// out the freed capacity again. The last attempt releases all sets, and so is exact whatever the history.
func (p *Problem) Solve(current []Set) []Set {
	from := p.newLayout(current)
	ranges := from.ranges()
	kept := p.releaseOrder(current)
	var best *layout
	var bestDefects, bestMoves, solutions int
	consider := func(l *layout, mayOpen bool) {
		if l.pairs.Len() > p.PairsMax && len(l.sets) > 0 || !l.fill(ranges) {
			return
		}
		l.improve(mayOpen)
		defects, moves := l.defects().Total(), l.movesFrom(from)
		if defects == 0 {
			solutions++
		}
		if best == nil || defects < bestDefects || defects == bestDefects && moves < bestMoves {
			best, bestDefects, bestMoves = l, defects, moves
		}
	}
	consider(p.newLayout(kept), false)
	for released := 0; solutions < solutionsMax; released = min(released+1+released/2, len(kept)) {
		l := p.newLayout(p.scaled(kept[released:], from))
		l.chain(released == len(kept))
		consider(l, true)
		if released == len(kept) {
			break
		}
	}
	if best == nil {
		return current
	}
	return slices.DeleteFunc(best.sets, func(s Set) bool { return s.Ranges == 0 })
}

// Valid reports whether a layout may use a set.
func (p *Problem) Valid(nodes []int32) bool {
	for i, n := range nodes {
		if p.Nodes[n].Quota == 0 || i > 0 && nodes[i-1] == n {
			return false
		}
	}
	return len(nodes) == p.Size && p.Spread(nodes)
}

// releaseOrder returns the largest valid sets that fit the pair budget, in the order in which to release them.
// Small sets come first, because they cost the least to move. So do the neighbours of released sets: each node
// with freed capacity needs a new set, so that capacity should be on few nodes.
func (p *Problem) releaseOrder(current []Set) (kept []Set) {
	bySize := slices.Clone(current)
	slices.SortStableFunc(bySize, func(a, b Set) int { return cmp.Compare(b.Ranges, a.Ranges) })
	pairs := NewPairs(len(p.Nodes))
	freed := make([]bool, len(p.Nodes))
	for _, s := range bySize {
		if p.Valid(s.Nodes) && pairs.Len()+pairs.New(s.Nodes) <= p.PairsMax && len(kept) < p.PairsMax {
			pairs.Add(s.Nodes, 1)
			kept = append(kept, s)
			continue
		}
		for _, n := range s.Nodes {
			freed[n] = freed[n] || float64(s.Ranges) > p.Tolerance*p.Nodes[n].Quota
		}
	}
	cost := func(s Set) float64 {
		c := float64(s.Ranges)
		for _, n := range s.Nodes {
			if freed[n] {
				c /= 4
			}
		}
		return c
	}
	for i := range kept {
		next, least := i, math.Inf(1)
		for j := i; j < len(kept); j++ {
			if c := cost(kept[j]); c < least {
				next, least = j, c
			}
		}
		kept[i], kept[next] = kept[next], kept[i]
		for _, n := range kept[i].Nodes {
			freed[n] = true
		}
	}
	return kept
}

// scaled resizes sets by the factor that the median node needs to reach its quota, as when all nodes shed data
// to new ones. Sets shrink further if they would overload a node.
func (p *Problem) scaled(sets []Set, from *layout) []Set {
	var factors []float64
	for n, load := range from.load {
		if load > 0 && p.Nodes[n].Quota > 0 {
			factors = append(factors, p.Nodes[n].Quota/float64(load))
		}
	}
	slices.Sort(factors)
	sets = slices.Clone(sets)
	for i := range sets {
		s, factor := &sets[i], factors[len(factors)/2]
		for _, n := range s.Nodes {
			most := p.Nodes[n].Quota
			if !p.Nodes[n].Closed {
				most *= 1 + p.Tolerance/2
			}
			factor = min(factor, most/float64(from.load[n]))
		}
		s.Ranges = int(factor*float64(s.Ranges) + 0.01)
	}
	return sets
}
