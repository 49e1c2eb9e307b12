package copyset

import (
	"cmp"
	"math"
	"slices"
)

// layout is a layout under construction. It is improved by lowering the sum of the squared distances of the
// nodes from their quotas.
type layout struct {
	*Problem
	sets  []Set
	of    [][]int // the sets of each node
	load  []int   // the replicas of each node
	pairs *Pairs
}

func (p *Problem) newLayout(sets []Set) *layout {
	nodes := len(p.Nodes)
	l := &layout{Problem: p, of: make([][]int, nodes), load: make([]int, nodes), pairs: NewPairs(nodes)}
	for _, s := range sets {
		l.grow(l.add(s.Nodes), s.Ranges)
	}
	return l
}

// add appends an empty set, and returns its index.
func (l *layout) add(nodes []int32) int {
	for _, n := range nodes {
		l.of[n] = append(l.of[n], len(l.sets))
	}
	l.sets = append(l.sets, Set{Nodes: nodes})
	return len(l.sets) - 1
}

// find returns the index of a set, or -1.
func (l *layout) find(nodes []int32) int {
	for _, s := range l.of[nodes[0]] {
		if slices.Equal(l.sets[s].Nodes, nodes) {
			return s
		}
	}
	return -1
}

func (l *layout) findOrAdd(nodes []int32) int {
	if s := l.find(nodes); s >= 0 {
		return s
	}
	return l.add(nodes)
}

// grow adds ranges to a set, or removes them if the number is negative.
func (l *layout) grow(s, ranges int) {
	l.sets[s].Ranges += ranges
	l.pairs.Add(l.sets[s].Nodes, ranges)
	for _, n := range l.sets[s].Nodes {
		l.load[n] += ranges
	}
}

func (l *layout) ranges() (sum int) {
	for _, s := range l.sets {
		sum += s.Ranges
	}
	return sum
}

func (l *layout) defects() Defects {
	d := Defects{Pairs: max(l.pairs.Len()-l.PairsMax, 0)}
	for n, load := range l.load {
		d.Replicas += l.Nodes[n].Excess(load, l.Tolerance)
	}
	return d
}

// movesFrom estimates the replicas to copy in order to get from another layout to this one. It assumes that a
// set which grows is fed by the most similar one that shrinks.
func (l *layout) movesFrom(from *layout) (moves int) {
	spare := make([]int, len(from.sets))
	for i, s := range from.sets {
		spare[i] = s.Ranges
	}
	need := make([]int, len(l.sets))
	for i, s := range l.sets {
		need[i] = s.Ranges
		moves += s.Ranges * l.Size
	}
	for overlap := l.Size; overlap > 0; overlap-- {
		for i, s := range l.sets {
			for _, n := range s.Nodes {
				for _, old := range from.of[n] {
					if take := min(need[i], spare[old]); take > 0 && Overlap(s.Nodes, from.sets[old].Nodes) >= overlap {
						need[i], spare[old], moves = need[i]-take, spare[old]-take, moves-take*overlap
					}
				}
			}
		}
	}
	return moves
}

// Overlap returns the number of nodes that two sets have in common.
func Overlap(a, b []int32) (common int) {
	for _, n := range a {
		if slices.Contains(b, n) {
			common++
		}
	}
	return common
}

// chain adds sets for the unused quotas, by McNaughton's wrap-around rule. The quotas are laid end to end, and
// the line is cut into as many rows as a set has nodes. Each column is then a set. Adjacent columns differ in
// one node, so few pairs arise. And a failure domain that is no longer than a row is never twice in a column.
//
// Unless exact is set, it ignores what is within the tolerance.
func (l *layout) chain(exact bool) {
	var nodes []int32
	var ends []float64
	total := 0.0
	for _, n := range l.Order {
		node := l.Nodes[n]
		if unused := node.Quota - float64(l.load[n]); unused > 0 && (exact || unused > max(l.Tolerance*node.Quota, 1.5) || l.load[n] == 0) {
			total += unused
			nodes, ends = append(nodes, n), append(ends, total)
		}
	}
	row := int(math.Round(total / float64(l.Size)))
	end := func(i int) int { return int(math.Round(ends[i] * float64(row*l.Size) / total)) }
	at := make([]int, l.Size) // for each row, the node that covers the column
	for column := 0; column < row; {
		set, width := make([]int32, l.Size), row-column
		for r := range at {
			for end(at[r]) <= r*row+column {
				at[r]++
			}
			set[r], width = nodes[at[r]], min(width, end(at[r])-r*row-column)
		}
		if slices.Sort(set); l.Valid(set) {
			l.grow(l.findOrAdd(set), min(width, l.room(nil, set)))
		}
		column += width
	}
}

// off returns the distance of a node from its quota, as a fraction of the quota.
func (l *layout) off(n int32) float64 {
	return (float64(l.load[n]) - l.Nodes[n].Quota) / max(l.Nodes[n].Quota, 1)
}

func (l *layout) pressure(s int) (sum float64) {
	for _, n := range l.sets[s].Nodes {
		sum += l.off(n)
	}
	return sum
}

// room returns how many ranges may move from one set to another, given the pair budget and closed nodes.
func (l *layout) room(from, to []int32) int {
	room := math.MaxInt
	for _, n := range to {
		if l.Nodes[n].Closed && !slices.Contains(from, n) {
			room = min(room, max(int(math.Ceil(l.Nodes[n].Quota-1e-6))-l.load[n], 0))
		}
	}
	if l.pairs.Len()+l.pairs.New(to) > l.PairsMax {
		return 0
	}
	return room
}

// extreme returns the set on the most overloaded nodes that can shrink (sign 1), or the one on the most underloaded
// nodes that can grow (sign -1). It returns -1 if none is found.
func (l *layout) extreme(sign float64) int {
	best, most := -1, math.Inf(-1)
	for s := range l.sets {
		set := &l.sets[s]
		if v := sign * l.pressure(s); v > most && (sign > 0 && set.Ranges > 0 || sign < 0 && l.room(nil, set.Nodes) > 0) {
			best, most = s, v
		}
	}
	return best
}

// fill adds or removes ranges until the layout has the given number. It reports whether that is possible.
func (l *layout) fill(ranges int) bool {
	for missing := ranges - l.ranges(); missing != 0; {
		s := l.extreme(math.Copysign(1, float64(-missing)))
		if s < 0 {
			return false
		}
		step := 1 + max(missing, -missing)/len(l.sets)
		if missing > 0 {
			step = min(step, missing, l.room(nil, l.sets[s].Nodes))
		} else {
			step = -min(step, -missing, l.sets[s].Ranges)
		}
		l.grow(s, step)
		missing -= step
	}
	return true
}

// shift is a number of ranges that move between two sets, and how much that lowers the sum of squares.
type shift struct {
	from   int
	to     []int32
	ranges int
	gain   float64
}

// bestShift returns the best shift between two sets, or the given one if that gains more.
func (l *layout) bestShift(best shift, from int, to []int32) shift {
	source := l.sets[from]
	var slope, curve float64
	for _, n := range source.Nodes {
		if !slices.Contains(to, n) {
			slope, curve = slope+l.off(n), curve+1/max(l.Nodes[n].Quota, 1)
		}
	}
	for _, n := range to {
		if !slices.Contains(source.Nodes, n) {
			slope, curve = slope-l.off(n), curve+1/max(l.Nodes[n].Quota, 1)
		}
	}
	if slope <= 0 || slope*slope/curve <= best.gain {
		return best
	}
	ranges := min(int(math.Round(slope/curve)), source.Ranges, l.room(source.Nodes, to))
	if gain := float64(ranges) * (2*slope - float64(ranges)*curve); gain > best.gain+1e-9 {
		return shift{from, to, ranges, gain}
	}
	return best
}

func (l *layout) apply(s shift) {
	if s.ranges > 0 {
		l.grow(s.from, -s.ranges)
		l.grow(l.findOrAdd(s.to), s.ranges)
	}
}

// roundsMax bounds the passes of improve over the nodes.
const roundsMax = 50

// improve shifts ranges between sets until all nodes are within half of the tolerance, so that the next split
// does not call for another layout. If that stalls outside the tolerance, it opens new sets, provided that it may.
func (l *layout) improve(mayOpen bool) {
	for range roundsMax {
		nodes, before := l.outliers(l.Tolerance / 2)
		gain := 0.0
		for _, n := range nodes {
			s := l.shiftFor(n)
			l.apply(s)
			gain += s.gain
		}
		if gain > before/10 {
			continue
		}
		if nodes, _ = l.outliers(l.Tolerance); mayOpen {
			for _, n := range nodes[:min(len(nodes), 1+len(l.Nodes)/20)] {
				s := l.openFor(n)
				l.apply(s)
				gain += s.gain
			}
		}
		if gain <= before/100 {
			return
		}
	}
}

// outliers returns the nodes outside a tolerance, the worst first, and their sum of squares.
func (l *layout) outliers(tolerance float64) (nodes []int32, squares float64) {
	for i, load := range l.load {
		if n := int32(i); l.Nodes[n].Excess(load, tolerance) > 0 {
			nodes, squares = append(nodes, n), squares+l.off(n)*(float64(load)-l.Nodes[n].Quota)
		}
	}
	slices.SortStableFunc(nodes, func(a, b int32) int { return cmp.Compare(math.Abs(l.off(b)), math.Abs(l.off(a))) })
	return nodes, squares
}

// shiftFor returns the best shift between existing sets for a node. The other set is an adjacent one, or the one
// at the opposite extreme.
func (l *layout) shiftFor(n int32) (best shift) {
	if l.Nodes[n].Excess(l.load[n], l.Tolerance/2) == 0 {
		return best
	}
	over := l.off(n) > 0
	far := l.extreme(math.Copysign(1, -l.off(n)))
	for _, own := range l.of[n] {
		try := func(other int) {
			switch {
			case other < 0:
			case over:
				best = l.bestShift(best, own, l.sets[other].Nodes)
			default:
				best = l.bestShift(best, other, l.sets[own].Nodes)
			}
		}
		try(far)
		for _, m := range l.sets[own].Nodes {
			for _, other := range l.of[m] {
				try(other)
			}
		}
	}
	return best
}

// openFor returns the best shift for a node into a set that differs from an existing one in a single node.
func (l *layout) openFor(n int32) (best shift) {
	var to []int32
	for _, m := range l.Order {
		out, in := n, m
		if l.off(n) < 0 {
			out, in = m, n
		}
		if l.off(out) <= l.off(in) {
			continue
		}
		for _, from := range l.of[out] {
			to = append(to[:0], l.sets[from].Nodes...)
			to[slices.Index(to, out)] = in
			slices.Sort(to)
			if s := l.bestShift(best, from, to); s.gain > best.gain && l.Valid(to) {
				best, to = s, nil
			}
		}
	}
	return best
}
