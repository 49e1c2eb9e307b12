package balancer

import (
	"cmp"
	"slices"

	"github.com/pontoon-kv/pontoon/placement/internal/copyset"
)

// sketch is a layout of large ranges that is changed one replica at a time. It first tries to do without the solver (fill),
// and otherwise removes needless copies from the solver's result (trim). The package comment says why both are needed.
type sketch struct {
	*layout
	pool    *pool
	problem *copyset.Problem
	index   *setIndex
	// to has the set of each range of the pool, weights what each node then holds, and pairs the nodes that share a range.
	to      []int32
	weights []int
	pairs   *copyset.Pairs
}

// fillRangesMax is the number of ranges per node up to which single replicas are moved without the solver. With more, each
// node gets many replicas, and that would exhaust the budget of node pairs.
const fillRangesMax = 16

// sketch returns the layout that results from some moves.
func (l *layout) sketch(o *pool, problem *copyset.Problem, index *setIndex, moves []assigned) *sketch {
	k := &sketch{l, o, problem, index, slices.Clone(l.sets), make([]int, len(o.quota)), copyset.NewPairs(len(o.quota))}
	for _, m := range moves {
		k.to[m.i] = m.to
	}
	for _, i := range o.ranges {
		k.count(k.nodesOf(i), l.survey.weight(i))
	}
	return k
}

func (k *sketch) nodesOf(i int32) []int32 { return k.index.sets[k.to[i]].Nodes }

func (k *sketch) count(nodes []int32, weight int) {
	k.pairs.Add(k.staying(nodes), weight)
	for _, n := range nodes {
		k.weights[n] += weight
	}
}

// staying returns the nodes that have a quota. The pairs of the others do not count, because they are about to end.
func (k *sketch) staying(nodes []int32) []int32 {
	leaves := func(n int32) bool { return k.pool.quota[n] == 0 }
	if slices.ContainsFunc(nodes, leaves) {
		return slices.DeleteFunc(slices.Clone(nodes), leaves)
	}
	return nodes
}

// moves returns the ranges that the sketch has in another set than the present layout.
func (k *sketch) moves() (moves []assigned) {
	for _, i := range k.pool.ranges {
		if k.to[i] != k.sets[i] {
			moves = append(moves, assigned{i, k.to[i]})
		}
	}
	return moves
}

// defects returns the defects of the sketch.
func (k *sketch) defects() copyset.Defects { return k.ledger.defects(k.pool, k.weights, k.pairs) }

// addedPairs returns by how many the node pairs grow if range i gets other nodes.
func (k *sketch) addedPairs(i int32, nodes []int32) int {
	before, old, weight := k.pairs.Len(), k.staying(k.nodesOf(i)), k.survey.weight(i)
	k.pairs.Add(old, -weight)
	defer k.pairs.Add(old, weight)
	return k.pairs.Len() + k.pairs.New(nodes) - before
}

// allows reports whether rules, disk space and the budget of node pairs let range i have other nodes.
func (k *sketch) allows(i int32, nodes []int32) bool {
	return k.addedPairs(i, nodes) <= max(k.problem.PairsMax-k.pairs.Len(), 0) && k.problem.Valid(nodes) && k.mayMove(i, nodes)
}

func (k *sketch) place(i int32, nodes []int32) {
	k.count(k.nodesOf(i), -k.survey.weight(i))
	k.count(nodes, k.survey.weight(i))
	k.to[i] = k.index.of(nodes)
}

// mayShift reports whether a node may gain or lose a weight: it does not pass its quota by more than a range, or by more than
// a new layout should leave.
func (k *sketch) mayShift(n int32, change int) bool {
	after := k.weights[n] + change
	beyond := (float64(after) - k.pool.quota[n]) * float64(cmp.Compare(change, 0))
	return beyond <= 0 || beyond < float64(k.pool.heaviest) && k.ledger.distance(k.pool, n, after, newLayoutSlack) == 0
}

// fill moves replicas to or from each node that has a defect, until it is close to its quota. It returns the nodes for which
// that fails.
func (k *sketch) fill() (unmet []int32) {
	off := func(n int32, part float64) bool { return k.ledger.excess(k.pool, n, k.weights[n], part) > 0 }
	var nodes []int32
	for n := range int32(len(k.weights)) {
		if off(n, 1) {
			nodes = append(nodes, n)
		}
	}
	for len(nodes) > 0 { // the nodes take turns, so that none gets all the ranges that fit best
		nodes = slices.DeleteFunc(nodes, func(n int32) bool {
			if !off(n, newLayoutSlack) {
				return true
			}
			moved := k.moveOne(n)
			if !moved {
				unmet = append(unmet, n)
			}
			return !moved
		})
	}
	return slices.DeleteFunc(unmet, func(n int32) bool { return !off(n, newLayoutSlack) })
}

// shift is the move of one replica of a range.
type shift struct {
	candidate
	// fits is set if the target stays within its margin. Only a node that has to give up everything may overfill another.
	fits bool
	gain float64
}

// beats reports whether s is the better shift. One that fits always is, because an overfilled node needs further copies.
func (s shift) beats(other shift) bool {
	if s.fits != other.fits {
		return s.fits
	}
	return s.gain > other.gain
}

// consider replaces the best shift by that of range i between two nodes, if that is allowed and better.
func (k *sketch) consider(best *shift, i, from, to int32) {
	weight := k.survey.weight(i)
	if k.pool.quota[to] == 0 || !k.mayShift(from, -weight) {
		return
	}
	level := func(n int32, change int) float64 { return float64(2*k.weights[n]+change) / k.pool.quota[n] }
	s := shift{fits: k.mayShift(to, weight)}
	switch {
	case k.pool.quota[from] == 0: // all its ranges have to leave, so only the target matters
		s.gain = 1 / level(to, weight)
	case s.fits: // this is the decrease in the sum of squares of the nodes' levels
		s.gain = float64(weight) * (level(from, -weight) - level(to, weight))
	}
	if s.gain <= 0 || !s.beats(*best) { // counting pairs is slow, and can only lower the gain
		return
	}
	s.candidate = candidate{i: i, home: replaced(k.nodesOf(i), from, to)}
	s.gain /= float64(1 + max(k.addedPairs(i, s.home), 0))
	if s.beats(*best) && k.allows(i, s.home) {
		*best = s
	}
}

// moveOne moves the replica that brings node n closer to its quota and improves the balance most, if there is any.
func (k *sketch) moveOne(n int32) bool {
	var best shift
	for _, i := range k.pool.ranges {
		switch nodes, lacks := k.nodesOf(i), float64(k.weights[n]) < k.pool.quota[n]; {
		case k.survey.marks[i]&anchored != 0 || slices.Contains(nodes, n) == lacks:
		case lacks:
			for _, from := range nodes {
				k.consider(&best, i, from, n)
			}
		default:
			for to := range int32(len(k.weights)) {
				if !slices.Contains(nodes, to) {
					k.consider(&best, i, n, to)
				}
			}
		}
	}
	if best.gain == 0 {
		return false
	}
	k.place(best.i, best.home)
	return true
}

// trim leaves as many replicas in place as the balance allows, the largest first.
func (k *sketch) trim() {
	for again := true; again; {
		moves := k.moves()
		slices.SortStableFunc(moves, func(x, y assigned) int { return cmp.Compare(k.survey.weight(y.i), k.survey.weight(x.i)) })
		again = false
		for _, m := range moves {
			again = k.shorten(m.i) || again
		}
	}
}

// shorten cancels the move of range i, or else one of its copies. It reports whether it could.
func (k *sketch) shorten(i int32) bool {
	from, to, weight := k.index.sets[k.sets[i]].Nodes, k.nodesOf(i), k.survey.weight(i)
	options := [][]int32{from}
	for _, stays := range from {
		for _, n := range to {
			if k.survey.hasReplica(i, stays) && !slices.Contains(to, stays) && !k.survey.hasReplica(i, n) {
				options = append(options, replaced(to, n, stays))
			}
		}
	}
	for _, nodes := range options {
		unbalances := func(n int32) bool {
			return !k.mayShift(n, weight*(b2i(slices.Contains(nodes, n))-b2i(slices.Contains(to, n))))
		}
		if !slices.ContainsFunc(slices.Concat(to, nodes), unbalances) && k.allows(i, nodes) {
			k.place(i, nodes)
			return true
		}
	}
	return false
}
