package runs

import (
	"math"
	"slices"
)

// Measure is a quantity that a scheduler evens out, such as bytes. That scheduler may break runs, so joining them must
// not give it new work. Nodes that are within the tolerance therefore stay within it. If they are not, neither their
// greatest difference nor their sum of squares grows.
type Measure struct {
	// Levels has how much each node holds. A range adds its Size times the node's weight. Nodes of weight 0 are ignored.
	Levels, Weights []float64
	Size            func(i int32) float64
	// Tolerance is the accepted difference between two levels.
	Tolerance float64
}

// balance tracks the measures during a sweep.
type balance []gauge

type gauge struct {
	Measure
	low, high float64 // the bounds of all levels
	slack     float64 // by how much the sum of squares may grow
}

func newBalance(measures []Measure) (b balance) {
	for _, m := range measures {
		g := gauge{Measure: m, low: math.Inf(1), high: math.Inf(-1)}
		g.Levels = slices.Clone(m.Levels)
		for n, level := range m.Levels {
			if m.Weights[n] > 0 {
				g.low, g.high = min(g.low, level), max(g.high, level)
			}
		}
		if spare := m.Tolerance - (g.high - g.low); spare >= 0 { // leave some of it for levels that drift
			g.low, g.high, g.slack = g.low-spare/3, g.high+spare/3, math.Inf(1)
		}
		b = append(b, g)
	}
	return b
}

// allows reports whether range i may move between two sets of nodes, while range j moves the other way.
func (b balance) allows(i, j int32, from, to []int32) bool {
	for m := range b {
		g, within := &b[m], true
		growth := g.shift(i, j, from, to, func(_ int32, level float64) { within = within && g.low <= level && level <= g.high })
		if !within || growth > g.slack {
			return false
		}
	}
	return true
}

func (b balance) swap(i, j int32, from, to []int32) {
	for m := range b {
		g := &b[m]
		g.slack -= g.shift(i, j, from, to, func(n int32, level float64) { g.Levels[n] = level })
	}
}

// shift visits the levels that a swap would result in, and returns by how much it would raise the sum of squares.
func (g *gauge) shift(i, j int32, from, to []int32, visit func(n int32, level float64)) (growth float64) {
	add := func(nodes, except []int32, size float64) {
		for _, n := range nodes {
			if g.Weights[n] > 0 && !slices.Contains(except, n) {
				level := g.Levels[n] + g.Weights[n]*size
				growth += size * (g.Levels[n] + level)
				visit(n, level)
			}
		}
	}
	size := g.Size(i) - g.Size(j)
	add(from, to, -size)
	add(to, from, size)
	return growth
}
