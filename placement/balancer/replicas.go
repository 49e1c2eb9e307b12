package balancer

import (
	"cmp"
	"math"
	"slices"
)

// balanceReplicas balances the number of replicas and their bytes over the nodes, in proportion to their
// disks.
//
// A move must do two things. It must narrow a difference that is larger than the tolerance. And it must lower
// the sum of squares of the nodes' levels, by count and bytes together, by more than a little. So no two
// moves undo each other, and at some point there are none left.
func (p *Planner) balanceReplicas() {
	p.teach()
	if p.fewNodes() {
		p.refuse(-1, -1, "there are too few nodes for the replication factor: add nodes")
		return
	}
	for _, m := range []int{byBytes, byCount} {
		p.even(balance{
			measure: m, tolerance: p.set.Tolerance, turns: []turn{allCrowded, mostCrowded, leftAlone},
			good: func(r *Range, from, to int32) bool {
				return p.gain(r, from, to) > 0 && (p.sizes(r)[byWrites] < hotSizeMin || p.cooler(r, from, to, 1))
			},
		})
	}
}

// gain returns how much a move lowers the sum of squares by count and bytes. The size of the replica itself
// counts half as much again. So a move whose reverse would be about as good does not happen.
func (p *Planner) gain(r *Range, from, to int32) (sum float64) {
	shares := 1/p.nodes[from].share + 1/p.nodes[to].share
	sizes := p.sizes(r)
	for m, size := range sizes[:byWrites] {
		sum += size * (2*(p.level(from, m)-p.level(to, m)) - 1.5*size*shares)
	}
	return sum
}

// balance describes how nodes are balanced by one measure.
type balance struct {
	measure int
	// tolerance is the difference between nodes that is accepted.
	tolerance float64
	// sizeMin is the least that a replica must add to a node to be moved. If it is not 0, the largest ranges
	// move first.
	sizeMin float64
	// turns are the groups of ranges that may move, in this order.
	turns []turn
	// good makes the final decision about a move.
	good func(r *Range, from, to int32) bool
}

// turn selects the ranges that may move. If half of the nodes are new, half of all replicas have to move,
// that is, one and a half of each range. The turns prevent that one range moves three replicas and another
// none.
type turn int

const (
	// allCrowded ranges have all their replicas on full nodes, and mostCrowded ranges all but one. They may
	// only move to nodes that are not full.
	allCrowded turn = iota
	mostCrowded
	// leftAlone ranges were not changed for twice the time for which any changed range is left alone.
	leftAlone
	anyRange
)

// sampleMax bounds the ranges of a node that the balance tries in one plan. They are an even sample of all.
const sampleMax = 1024

// even moves replicas from the nodes that hold the most to the nodes that hold the least.
func (p *Planner) even(b balance) {
	level := func(n int32) float64 { return p.level(n, b.measure) }
	p.setKeys(level)
	sources := p.sources(level, b.tolerance)
	if len(sources) == 0 {
		return
	}
	p.gather(sources, &b)
	for _, turn := range b.turns {
		for _, n := range sources {
			p.nodes[n].seen = 0
		}
		// The fullest nodes come first. Each gives one replica before any gives a second.
		for again := true; again; {
			again = false
			for _, from := range sources {
				lowest := p.places.vertices[0].key
				if p.full() || !p.slotsLeft() || lowest >= keyFull {
					return
				}
				if level(from) > lowest+b.tolerance && p.moveFrom(from, turn, &b) {
					again = true
				}
			}
		}
	}
	for _, n := range sources {
		if level(n) > p.places.vertices[0].key+b.tolerance {
			p.refuse(-1, n, "it has more "+measureNames[b.measure]+" for its disk size than other nodes, but its ranges "+
				"are busy, changed recently, or have no better place now")
		}
	}
}

// sources returns the nodes whose level exceeds that of the emptiest place by more than the tolerance, the
// fullest first.
func (p *Planner) sources(level func(n int32) float64, tolerance float64) (sources []int32) {
	lowest := p.places.vertices[0].key
	for i := range p.nodes {
		n, a := int32(i), &p.nodes[i]
		a.source = a.condition == fine && a.State == Up && level(n) > lowest+tolerance
		if a.source {
			sources = append(sources, n)
		}
	}
	slices.SortFunc(sources, func(a, b int32) int { return cmp.Or(cmp.Compare(level(b), level(a)), cmp.Compare(a, b)) })
	return sources
}

// candidate is a range that may be moved. The lowest rank comes first: the range that was unchanged for the
// longest time, or the largest.
type candidate struct {
	i    int32
	rank float64
}

// gather collects the ranges of the sources that may move: a sample of all, or those that are large enough.
func (p *Planner) gather(sources []int32, b *balance) {
	for _, n := range sources {
		a := &p.nodes[n]
		a.gathered, a.seen, a.stride = a.gathered[:0], 0, 1
		if b.sizeMin == 0 {
			a.stride = a.replicas/sampleMax + 1
		}
	}
	for i, f := range p.survey.marks {
		if f != 0 {
			continue
		}
		c := candidate{i: int32(i), rank: float64(p.ranges[i].ChangedAt)}
		if b.sizeMin > 0 {
			c.rank = -p.sizes(&p.ranges[i])[b.measure]
			if -c.rank < b.sizeMin {
				continue
			}
		}
		for _, s := range p.seatsOf(int32(i)) {
			if a := &p.nodes[s.node()]; a.source {
				if a.seen%a.stride == 0 {
					a.gathered = append(a.gathered, c)
				}
				a.seen++
			}
		}
	}
	for _, n := range sources {
		slices.SortFunc(p.nodes[n].gathered, func(a, b candidate) int {
			return cmp.Or(cmp.Compare(a.rank, b.rank), cmp.Compare(a.i, b.i))
		})
	}
}

// moveFrom plans one move of a gathered range of a node. It returns false if none is left.
func (p *Planner) moveFrom(from int32, turn turn, b *balance) bool {
	a := &p.nodes[from]
	for a.seen < len(a.gathered) {
		i := a.gathered[a.seen].i
		a.seen++
		if p.survey.marks[i]&taken == 0 && p.move(i, from, turn, b) {
			return true
		}
	}
	return false
}

// fits reports whether a range has the size that a node needs. A node with few bytes for its replicas needs a
// large range.
func (p *Planner) fits(r *Range, to int32) bool {
	sizes := p.sizes(r)
	lacks := p.level(to, byCount) - p.level(to, byBytes)
	return math.Abs(lacks) < p.set.Tolerance/8 || lacks > 0 == (sizes[byBytes] > sizes[byCount])
}

// move plans to move a range away from a node if that helps. The voter that is removed need not be the node's
// own. It is the one that finish will choose.
func (p *Planner) move(i, from int32, turn turn, b *balance) bool {
	var buf, otherBuf [8]int32
	voters, others, crowded := buf[:0], otherBuf[:0], 0
	for _, s := range p.seatsOf(i) {
		n := s.node()
		voters = append(voters, n)
		if n != from {
			others = append(others, n)
		}
		crowded += b2i(p.fill(n) > 1+p.set.Tolerance/8)
	}
	switch {
	case turn <= mostCrowded && crowded < len(voters)-int(turn):
		return false
	case turn == leftAlone && p.c.Now-p.ranges[i].ChangedAt < 2*p.set.MoveAgainAfter:
		return false
	}
	to, free := p.place(others)
	if !free || slices.Contains(voters, to.node) || !p.sends(i) {
		return false
	}
	r, out := &p.ranges[i], p.successor(i, voters, to.node)
	difference := p.level(out, b.measure) - p.level(to.node, b.measure)
	if turn <= mostCrowded && !p.fits(r, to.node) {
		return false
	}
	high := max(p.level(to.node, byCount), p.level(to.node, byBytes))
	if turn <= mostCrowded && high > 1 || turn == leftAlone && high > 1+b.tolerance/2 && difference < 2*b.tolerance {
		return false
	}
	if out == to.node || difference <= b.tolerance || !b.good(r, out, to.node) {
		return false
	}
	p.addLearner(i, to.node, p.whyMove(out, to.node, b.measure))
	p.rehold(i, out, -1)
	return true
}

// whyMove returns the reason for a move that evens out a measure. Nodes are compared in proportion to their disks,
// so the source may well hold less than the target.
func (p *Planner) whyMove(from, to int32, measure int) string {
	a, b := &p.nodes[from], &p.nodes[to]
	if p.little[measure] && p.level(from, byCount)-p.level(to, byCount) > p.set.Tolerance {
		measure = byCount // ExplainNode says that there is too little of the other measure to rebalance by
	}
	more := measureNames[measure]
	if a.held[measure] <= b.held[measure] {
		more += " for its disk size"
	}
	return "moving from " + a.title() + ", which has more " + more + " than " + b.title()
}
