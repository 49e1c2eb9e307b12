package runs

import "slices"

// Measure is a quantity that a scheduler evens out, such as bytes. That scheduler may break runs, so joining them must
// not give it new work. Nodes that are well within the tolerance therefore stay so, and no other gets further from the
// mean.
type Measure struct {
	// Levels has how much each node holds. A range adds its Size times the node's weight. Nodes of weight 0 are ignored.
	Levels, Weights []float64
	Size            func(i int32) float64
	// Tolerance is the accepted distance of a level from the mean.
	Tolerance float64
}

// Mean returns the level that all nodes would have if they were balanced.
func (m *Measure) Mean() float64 {
	var held, shares float64
	for n, weight := range m.Weights {
		if weight > 0 {
			held, shares = held+m.Levels[n]/weight, shares+1/weight
		}
	}
	if shares == 0 {
		return 0
	}
	return held / shares
}

// balance tracks the measures during a sweep.
type balance []gauge

type gauge struct {
	Measure
	low, high float64
}

func newBalance(measures []Measure) (b balance) {
	for _, m := range measures {
		mean, margin := m.Mean(), m.Tolerance*3/4 // the rest is for levels that drift
		m.Levels = slices.Clone(m.Levels)
		b = append(b, gauge{Measure: m, low: mean - margin, high: mean + margin})
	}
	return b
}

// allows reports whether range i may move between two sets of nodes, while range j moves the other way.
func (b balance) allows(i, j int32, from, to []int32) bool {
	within := true
	for m := range b {
		g := &b[m]
		g.shift(i, j, from, to, func(n int32, level float64) {
			within = within && min(g.low, g.Levels[n]) <= level && level <= max(g.high, g.Levels[n])
		})
	}
	return within
}

func (b balance) swap(i, j int32, from, to []int32) {
	for m := range b {
		g := &b[m]
		g.shift(i, j, from, to, func(n int32, level float64) { g.Levels[n] = level })
	}
}

// shift visits the levels that a swap would result in.
func (g *gauge) shift(i, j int32, from, to []int32, visit func(n int32, level float64)) {
	add := func(nodes, except []int32, size float64) {
		for _, n := range nodes {
			if g.Weights[n] > 0 && !slices.Contains(except, n) {
				visit(n, g.Levels[n]+g.Weights[n]*size)
			}
		}
	}
	size := g.Size(i) - g.Size(j)
	add(from, to, -size)
	add(to, from, size)
}
