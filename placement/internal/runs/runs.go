// Package runs joins short runs of ranges into longer ones. A run is a sequence of adjacent ranges in the same place.
// A place is a set of nodes: a copyset, or the one node that leads a range.
//
// It only swaps the places of two ranges, so each place keeps its number of ranges. It sweeps from left to right, and
// extends each run for as long as a later range can give up the same place:
//
//	A B C A B C  ──►  A A C B B C  ──►  A A C C B B
//
// A swap joins a range to its left neighbor and changes nothing further left, so repeated sweeps come to an end.
package runs

import (
	"slices"

	"github.com/pontoon-kv/pontoon/placement/internal/copyset"
)

const (
	// Long is the length at which a run is left alone. Few prefixes cross its ends, and longer runs would put large
	// prefixes on few nodes. It is also the number of moves that removing one boundary is worth.
	Long = 16
	// triesMax bounds the ranges that are tried as the partner of one swap.
	triesMax = 16
)

// State says whether a range may move.
type State uint8

// The states of ranges.
const (
	Free State = iota
	// Cooling ranges will be free soon. A sweep waits if there are many, or it would move the others twice.
	Cooling
	Fixed
)

// Problem describes the ranges to join. Ranges, places and nodes are indexes.
type Problem struct {
	// Ranges are in key order. Adjacent ones have consecutive indexes.
	Ranges []int32
	// Places has the place of each range, and Nodes the nodes of each place.
	Places []int32
	Nodes  [][]int32
	State  func(i int32) State
	// Allows reports whether a range may move to a place.
	Allows func(i, place int32) bool
	// Measures must stay balanced.
	Measures []Measure
	// GainMin is the share of their boundaries that the ranges of a window must lose. It keeps a growing cluster from
	// moving the same ranges again for every new one.
	GainMin float64
}

// Move takes a range to another place.
type Move struct{ Range, Place int32 }

// Join returns moves that lengthen runs, or none if that is not worth their cost. They are the result of at most
// swapsMax swaps, and must all be carried out.
//
// It works on one window of ranges at a time, which is just large enough for a long run in each place. That bounds
// the moves per node, whatever the amount of data.
func (p *Problem) Join(swapsMax int) (moves []Move) {
	places := make([]int32, len(p.Ranges))
	for at, i := range p.Ranges {
		places[at] = p.Places[i]
	}
	for window := range slices.Chunk(p.inShortRuns(places), 2*Long*len(p.Nodes)) {
		free := slices.DeleteFunc(window, func(at int) bool { return p.State(p.Ranges[at]) == Cooling })
		if 8*len(free) < 7*len(window) {
			continue
		}
		swaps, worthwhile := p.sweep(places, free)
		for _, s := range slices.Backward(swaps[min(worthwhile, swapsMax):]) {
			s.apply(places)
		}
		for _, at := range free {
			if i := p.Ranges[at]; places[at] != p.Places[i] {
				moves = append(moves, Move{i, places[at]})
			}
		}
		if moves != nil {
			break
		}
	}
	return moves
}

// inShortRuns returns the positions of the ranges that are in short runs and not fixed.
func (p *Problem) inShortRuns(places []int32) (short []int) {
	for start, end := 0, 0; start < len(places); start = end {
		for end < len(places) && places[end] == places[start] {
			end++
		}
		for at := start; at < end && end-start < Long; at++ {
			if p.State(p.Ranges[at]) != Fixed {
				short = append(short, at)
			}
		}
	}
	return short
}

// swap is two positions in Problem.Ranges.
type swap struct{ left, right int }

func (s swap) apply(places []int32) {
	places[s.left], places[s.right] = places[s.right], places[s.left]
}

// sweep swaps the places of free ranges. It returns the swaps, and how many of the first ones give the lowest cost.
func (p *Problem) sweep(places []int32, free []int) (swaps []swap, worthwhile int) {
	ahead := make([][]int, len(p.Nodes)) // by place: the sorted positions that the sweep has yet to reach
	before := 0
	for _, at := range free {
		ahead[places[at]] = append(ahead[places[at]], at)
		before += p.cost(places, at)
	}
	balance := newBalance(p.Measures)
	cost, least := 0, -int(p.GainMin*float64(before)/2) // each boundary was counted from both sides
	for _, at := range free {
		i, from, to := p.Ranges[at], places[at], places[p.neighbor(at, -1)]
		ahead[from] = ahead[from][1:]
		if from == to || len(ahead[to]) == 0 || !p.Allows(i, to) {
			continue
		}
		found := slices.IndexFunc(ahead[to][:min(len(ahead[to]), triesMax)], func(other int) bool {
			j := p.Ranges[other]
			return balance.allows(i, j, p.Nodes[from], p.Nodes[to]) && p.Allows(j, from)
		})
		if found < 0 {
			continue
		}
		s := swap{at, ahead[to][found]}
		balance.swap(i, p.Ranges[s.right], p.Nodes[from], p.Nodes[to])
		behind, _ := slices.BinarySearch(ahead[from], s.right)
		ahead[from], ahead[to] = slices.Insert(ahead[from], behind, s.right), slices.Delete(ahead[to], found, found+1)
		cost -= p.cost(places, s.left) + p.cost(places, s.right)
		s.apply(places)
		cost += p.cost(places, s.left) + p.cost(places, s.right)
		if swaps = append(swaps, s); cost < least {
			least, worthwhile = cost, len(swaps)
		}
	}
	return swaps, worthwhile
}

// cost counts the nodes to which a range has to move, and those that it does not share with its neighbors.
func (p *Problem) cost(places []int32, at int) int {
	own := p.Nodes[places[at]]
	apart := func(place int32) int { return len(own) - copyset.Overlap(own, p.Nodes[place]) }
	return apart(p.Places[p.Ranges[at]]) + Long*(apart(places[p.neighbor(at, -1)])+apart(places[p.neighbor(at, 1)]))
}

// neighbor returns the position to the left (-1) or right (1), or at itself if no adjacent range is there.
func (p *Problem) neighbor(at, side int) int {
	if next := at + side; next >= 0 && next < len(p.Ranges) && p.Ranges[next] == p.Ranges[at]+int32(side) {
		return next
	}
	return at
}
