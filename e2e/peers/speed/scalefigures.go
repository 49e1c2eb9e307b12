package main

import (
	"cmp"
	"fmt"
	"slices"
)

const (
	goalNodes    = 12   // the size for which the goals of the workloads hold
	fewGoal      = 0.9  // of the smallest cluster's rate, with few callers
	overloadGoal = 0.7  // of the peak
	movedGoal    = 0.8  // of the rate before the hot spot moved
	oldGoal      = 0.95 // of the rate of -old
	saturated    = 0.9  // the share of its peak at which a cluster is saturated
)

var manyNodes, manyRanges = setup{store: "pontoon", nodes: 6, ranges: 120}, setup{store: "pontoon", nodes: 3, ranges: 1000}

// contentionGoals are multiples of etcd's rate, without a quota.
var contentionGoals = map[cell]float64{
	{manyNodes, "txn-skew", 300}: 0.6, {manyNodes, "batch-skew", 300}: 0.9,
	{manyRanges, "txn-skew", 300}: 0.5, {manyRanges, "batch-skew", 300}: 0.6,
}

// cell is a workload on a cluster with a number of callers.
type cell struct {
	setup
	work    string
	callers int
}

// overloaded stands for the callers of an overload, whose number may differ between rounds.
const overloaded = -1

func (c cell) String() string {
	if c.callers == overloaded {
		return fmt.Sprintf("%v, overloaded", c.setup)
	}
	return fmt.Sprintf("%v, %d callers", c.setup, c.callers)
}

// matrix has the samples of each cell, by round.
type matrix map[cell][]sample

func (m matrix) add(c cell, s sample) { m[c] = append(m[c], s) }

func (m matrix) median(c cell, of func(sample) float64) float64 {
	var all []float64
	for _, s := range m[c] {
		all = append(all, of(s))
	}
	if len(all) == 0 {
		return 0
	}
	return median(all)
}

func (m matrix) rate(c cell) float64 {
	return m.median(c, func(s sample) float64 { return s.perSecond })
}

// best returns the cell with the highest median rate, among those that were measured in enough rounds.
func (c *comparison) best(s setup, work string, rounds int) cell {
	best := cell{s, work, c.o.callers[0]}
	for _, callers := range c.o.callers[1:] {
		if at := (cell{s, work, callers}); len(c.samples[at]) >= rounds && c.samples.rate(at) > c.samples.rate(best) {
			best = at
		}
	}
	return best
}

// saturating returns the fewest callers that come close to the peak.
func (c *comparison) saturating(s setup, work string) int {
	peak := c.samples.rate(c.best(s, work, 1))
	return c.o.callers[slices.IndexFunc(c.o.callers, func(n int) bool { return c.samples.rate(cell{s, work, n}) >= saturated*peak })]
}

// figures compares the samples so far.
func (c *comparison) figures() (all []*figure) {
	few, most := c.o.callers[0], slices.Max(c.o.callers)
	for _, w := range slices.Concat(scaleFamilies...) {
		if w.moving() {
			continue
		}
		rounds := len(c.samples[cell{c.largest(), w.name, most}])
		all = append(all, c.bySize(w, w.title, func(s setup) cell {
			if c.isBaseline(s) {
				return c.best(s, w.name, rounds)
			}
			return cell{s, w.name, most}
		})...)
		all = append(all, c.separateFigures(cell{c.largest(), w.name, most}, w.title)...)
		if few < most {
			all = append(all, c.bySize(w, "", func(s setup) cell { return cell{s, w.name, few} })...)
		}
		all = append(all, c.compare(cell{c.largest(), w.name, overloaded}, c.best(c.largest(), w.name, rounds), overloadGoal))
	}
	moved := c.compare(cell{c.largest(), "moved", most}, cell{c.largest(), "spot", most}, movedGoal)
	moved.Name = fmt.Sprintf("a hot spot on %v: after / before it moved", c.largest())
	return slices.DeleteFunc(slices.Concat(all, []*figure{moved}, c.rests), func(f *figure) bool { return len(f.A) == 0 })
}

// bySize compares each of our clusters with etcd, the smallest one and -old. at chooses the callers of a cluster.
// With a title, the comparisons with etcd form a panel of the chart.
func (c *comparison) bySize(w scaleWork, title string, at func(setup) cell) (all []*figure) {
	for _, s := range c.ours {
		f := c.compare(at(s), at(c.etcd()), 0)
		if c.o.quota == 0 {
			f.Goal = contentionGoals[at(s)]
		}
		c.addToChart(f, title, at(s), fmt.Sprintf("etcd, %d members", c.o.replicas))
		all = append(all, f, c.compare(at(s), at(setup{store: "old", nodes: s.nodes, ranges: s.ranges}), oldGoal))
		if c.isBaseline(s) {
			continue
		}
		f = c.compare(at(s), at(setup{store: s.store, nodes: c.o.replicas, ranges: s.ranges}), 0)
		if s.nodes == goalNodes && s.ranges == 1 && c.o.replicas == scaleReplicas && c.o.quota > 0 {
			f.Goal = map[int]float64{fewCallers: fewGoal, manyCallers: w.goal}[at(s).callers]
		}
		all = append(all, f)
	}
	return all
}

func (c *comparison) conditions(callers, rounds int) string {
	quota, splits := fmt.Sprintf("%g%% of a core per node", c.o.quota), "no manual splits"
	if c.o.quota == 0 {
		quota = "No CPU quota"
	}
	if ranges := c.largest().ranges; ranges > 1 {
		splits = fmt.Sprint(ranges, " initial ranges")
	}
	if c.o.distribution.skewed {
		splits += ", " + c.o.distributionName + " keys"
	}
	if c.o.zones > 0 {
		splits += fmt.Sprintf(", %d zones", c.o.zones)
	}
	runs := fmt.Sprintf("medians of %d rounds", rounds)
	if rounds == 1 {
		runs = "one round"
	}
	return fmt.Sprintf("%s, up to %d callers, %s; %s", quota, callers, splits, runs)
}

// compare returns the figure of two cells, which is empty unless both were measured. It counts however much of their
// quota the nodes used, but not if either cluster returned a wrong result with any number of callers.
func (c *comparison) compare(a, b cell, goal float64) *figure {
	m := c.samples
	f := &figure{Name: fmt.Sprintf("%s: %v / %v", a.work, a, b), Unit: "/s", Goal: goal, ByMedian: true}
	for round := range min(len(m[a]), len(m[b])) {
		f.add(m[a][round].perSecond, m[b][round].perSecond)
	}
	f.Note = usage{
		m.median(a, func(s sample) float64 { return s.busiest }),
		m.median(a, func(s sample) float64 { return s.mean }),
		m.median(a, func(s sample) float64 { return s.machine }),
	}.String()
	for _, at := range []cell{a, b} {
		if failed := m.median(at, func(s sample) float64 { return s.failed }); failed > failedMax {
			f.Note += fmt.Sprintf("; %.0f%% failed on %v", 100*failed, at.setup)
		}
		for _, callers := range append([]int{at.callers}, c.o.callers...) {
			for _, s := range m[cell{at.setup, at.work, callers}] {
				if s.fault != "" {
					f.Invalid = cmp.Or(f.Invalid, fmt.Sprintf("%v: %s", at.setup, s.fault))
				}
			}
		}
	}
	return f
}
