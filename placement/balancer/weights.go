package balancer

import (
	"cmp"
	"math"
	"slices"

	"github.com/pontoon-kv/pontoon/placement/internal/copyset"
)

// A layout balances the weights of ranges. With a fixed range size, each weighs 1, so it balances their number. On demand,
// a range's weight is its current data, in a unit that each pool chooses. Apart from rounding, neither a split nor a merge
// then changes what a node holds, and so neither causes a move. margins.go says how far a node may be from its share of the weight.

const (
	// smallWeight is the weight of a range of Settings.SplitBytes, in the standard unit.
	smallWeight = 16
	// paddingMax is the part of a node's share that may consist of padding: the bytes that tiny ranges count for, but do
	// not have. It is small enough that a node with nothing but padding is always far below its share.
	paddingMax = 1.0 / 16
	// unitsMin is the least number of units per node in which a layout is computed. More units would balance better, but
	// need more copysets and ranges.
	unitsMin = 4
)

// weightOf returns the weight of a range in the standard unit, in which ranges of different pools can be compared.
func (l *ledger) weightOf(r *Range) int { return l.weightIn(r, smallWeight) }

// weightIn returns the weight of a range, given that of a range of Settings.SplitBytes. No range weighs less than 1,
// so empty ones are spread too. History does not count, because it comes and goes.
func (l *ledger) weightIn(r *Range, small float64) int {
	if !l.set.OnDemand {
		return 1
	}
	exact := small * float64(r.liveBytes()) / float64(l.set.SplitBytes)
	return max(int(exact+0.5), 1)
}

// weight returns the weight of range i in the unit of its pool.
func (s *survey) weight(i int32) int { return s.ledger.weightIn(&s.ranges[i], s.pools[i].smallWeight) }

// weightsAfterMerge returns a pool as it would be if range i merged with its left neighbor on the same nodes. Weights are
// rounded, so the result may weigh a little more or less than its parts. ok is false if that would take a node beyond its
// margin, which would have a range halved again.
func (s *survey) weightsAfterMerge(o *pool, i int32) (_ *pool, ok bool) {
	if o.quota == nil { // there is no layout to choose
		return o, true
	}
	whole := Range{Bytes: s.ranges[i-1].liveBytes() + s.ranges[i].liveBytes()}
	change := s.ledger.weightIn(&whole, o.smallWeight) - s.weight(i-1) - s.weight(i)
	if change == 0 {
		return o, true
	}
	after := *o
	after.weight += change
	after.placed = slices.Clone(o.placed)
	after.quota = slices.Clone(o.quota)
	after.ceiling = slices.Clone(o.ceiling)
	for _, rep := range s.replicasOf(i) {
		after.placed[rep.node()] += change
		after.ceiling[rep.node()] += float64(change)
	}
	for n := range int32(len(after.quota)) {
		after.quota[n] *= float64(after.weight) / float64(o.weight)
		if s.ledger.needsPiece(&after, n) && !s.ledger.needsPiece(o, n) {
			return nil, false
		}
	}
	return &after, true
}

// light reports whether range i is as small as those that move for a merge.
func (s *survey) light(i int32) bool { return s.ledger.weightOf(&s.ranges[i]) <= smallWeight/4 }

// chooseUnit refines the unit of a pool's weights until its tiny ranges cannot stand in for data. Ranges of similar
// sizes have little padding in a unit of about that size, so they still weigh 1 each, and are balanced by their number.
func (l *layout) chooseUnit(o *pool) {
	if !l.set.OnDemand || !o.hasChoice() {
		return
	}
	standard := float64(l.set.SplitBytes) / smallWeight
	var tiny []float64
	total, scattering := 0.0, true
	for _, i := range o.ranges {
		r := &l.survey.ranges[i]
		size := float64(r.liveBytes())
		total += size
		if size < standard {
			tiny = append(tiny, size)
		}
		scattering = scattering && r.Scattered
	}
	if scattering { // an operator scatters ranges for data that is yet to come
		return
	}
	share := total * float64(o.target) / float64(o.usable)
	smallBytes := float64(l.set.SplitBytes)
	padding := paddingFor(share, smallBytes)
	o.smallWeight = smallBytes / unitFor(tiny, standard, padding)
}

// paddingFor returns the padding that a pool may have, given a node's share of its bytes. A share of less than a small range
// is not worth balancing, so the padding then grows steeply. It must not jump, or replicas would move back and forth while the
// data stays near that size.
func paddingFor(share, smallBytes float64) float64 {
	if share >= smallBytes {
		return paddingMax * share
	}
	return paddingMax * smallBytes * math.Pow(smallBytes/max(share, 1), 3)
}

// unitFor returns the largest unit, up to a limit, to which the sizes can be rounded up with at most the given padding.
// It modifies sizes.
func unitFor(sizes []float64, limit, padding float64) float64 {
	unit := limit
	// The padding is convex in the unit, so this is Newton's method, and needs few rounds.
	for len(sizes) > 0 {
		sum := 0.0
		for _, size := range sizes {
			sum += size
		}
		count := len(sizes)
		unit = min(unit, (sum+padding)/float64(count))
		sizes = slices.DeleteFunc(sizes, func(size float64) bool { return size > unit })
		if len(sizes) == count {
			break
		}
	}
	return unit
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
		count := units(s.Ranges)
		total += count
		if count > 0 {
			rounded = append(rounded, copyset.Set{Nodes: s.Nodes, Ranges: count})
		} else {
			light = append(light, s)
		}
	}
	coarse := *problem
	coarse.Nodes = slices.Clone(problem.Nodes)
	for n := range coarse.Nodes {
		coarse.Nodes[n].Quota *= float64(total) / float64(o.weight)
	}
	better := coarse.Solve(rounded)
	pairs := copyset.NewPairs(len(o.quota))
	for at, s := range better {
		now := index.sets[index.of(s.Nodes)].Ranges
		better[at].Ranges = now + (s.Ranges-units(now))*unit
		pairs.Add(s.Nodes, 1)
	}
	for _, s := range light { // the solver has not seen these, and they stay if they can
		listed := slices.ContainsFunc(better, func(b copyset.Set) bool { return slices.Equal(b.Nodes, s.Nodes) })
		if listed || !problem.Valid(s.Nodes) {
			continue
		}
		if pairs.Len()+pairs.New(s.Nodes) <= problem.PairsMax {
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
		gives := float64(o.placed[n]) > o.quota[n]
		reason := " needs a part of the range for its share of the data"
		if gives && l.ledger.nodes[n].limited {
			reason = " holds more data than it can serve"
		} else if gives {
			reason = " is running out of space while other nodes have room"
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
			common := a.survey.replicasOn(i, nodes)
			fewerCopies := common > most
			lacksMore := common == most && a.need[s] > a.need[best]
			if (fewerCopies || lacksMore) && a.mayMove(i, nodes) {
				best, most = s, common
			}
		}
		return best
	})
}
