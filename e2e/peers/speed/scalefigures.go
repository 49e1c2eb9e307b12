package main

import (
	"cmp"
	"fmt"
	"slices"
)

// scaleTargets are the rates that the rows must reach, as a share of what separate Pontoon clusters serve.
var scaleTargets = map[string]float64{
	"put":           0.9,
	"update":        0.75,
	"get":           0.65,
	"tenant-put":    0.9,
	"tenant-update": 0.9,
	"tenant-get":    0.85,
	"client-update": 0.9,
	"client-get":    0.9,
}

const (
	// The targets hold for this many nodes with quotas, and callers per node.
	targetNodes, targetCallers = 9, 500

	etcdGoal = 2 // of each row with a target, as a multiple of the rate of separate etcd clusters
	// splitGoal replaces it for loads that are split by hand. That is three times the rate of a single etcd cluster.
	splitGoal = 1
	oldGoal   = 0.95 // of every row, as a share of the rate of -old
)

// cell is a load on a system, with a number of callers per node.
type cell struct {
	system
	load    scaleLoad
	callers int
}

func (c cell) String() string { return fmt.Sprintf("%s@%d: %v", c.row(c.load), c.callers, c.system) }

// scaleResults has the windows of a run.
type scaleResults struct {
	o       *options
	cells   []cell // in the order of their first window
	windows map[cell][]window
}

func (r *scaleResults) add(c cell, w window) {
	if len(r.windows[c]) == 0 {
		r.cells = append(r.cells, c)
	}
	r.windows[c] = append(r.windows[c], w)
}

// counted returns the windows of a cell that count. If none does, it returns them all, and the reason.
func (r *scaleResults) counted(c cell) (windows []window, invalid string) {
	all := r.windows[c]
	windows = slices.DeleteFunc(slices.Clone(all), func(w window) bool { return w.flaw() != "" })
	if len(windows) == 0 {
		return all, fmt.Sprintf("%v: %s", c.system, all[0].flaw())
	}
	return windows, ""
}

// measurand is one of the values of a window.
type measurand struct {
	name, unit string
	of         func(window) float64
}

var (
	windowRate   = measurand{"", "/s", func(w window) float64 { return w.perSecond }}
	windowCPU    = measurand{", CPU", "µs", func(w window) float64 { return w.cpu }}
	windowFrames = measurand{", frames", "", func(w window) float64 { return w.frames }}
)

func (m measurand) values(windows []window) (values []float64) {
	for _, w := range windows {
		values = append(values, m.of(w))
	}
	return values
}

// figures returns the rate of each cell, and then the comparisons.
func (r *scaleResults) figures() (all []*figure) {
	for _, c := range r.cells {
		all = append(all, r.rateFigure(c))
	}
	for _, c := range r.cells {
		all = append(all, r.comparisons(c)...)
	}
	return all
}

// rateFigure returns the rates of a cell. Its note has their range, and the costs in the median window.
func (r *scaleResults) rateFigure(c cell) *figure {
	windows, invalid := r.counted(c)
	rates := windowRate.values(windows)
	byRate := slices.SortedFunc(slices.Values(windows), func(a, b window) int { return cmp.Compare(a.perSecond, b.perSecond) })
	note := byRate[len(byRate)/2].costs()
	if measured := len(r.windows[c]); measured > 1 {
		note = fmt.Sprintf("%.0f to %.0f in %d of %d windows; %s", slices.Min(rates), slices.Max(rates), len(windows), measured, note)
	}
	return &figure{Name: c.String(), Unit: windowRate.unit, A: rates, Invalid: invalid, Note: note, Chart: r.chartPoint(c)}
}

// chartPoint returns the place of a cell in the chart, or nil. Separate clusters stand in for a single one of three.
func (r *scaleResults) chartPoint(c cell) *chartPoint {
	if c.load.title == "" || c.callers != slices.Max(r.o.callers) || c.store == "old" {
		return nil
	}
	quota := fmt.Sprintf("%g%% of a core", r.o.quota)
	if r.o.quota == 0 {
		quota = "no CPU quota"
	}
	point := &chartPoint{
		Work: c.load.title,
		Etcd: c.store == "etcd",
		Conditions: fmt.Sprintf("Each node has %s, %d callers and %d keys. Random keys, values of %d bytes, automatic placement unless noted",
			quota, c.callers, r.o.keys, r.o.value),
	}
	switch {
	case c.layout == grownLayout, c.layout == spreadLayout && c.load.splitByHand:
		point.Nodes = c.nodes
		point.Clusters = 1
	case c.layout == separateLayout:
		point.Nodes = scaleReplicas
		point.Clusters = c.nodes / scaleReplicas
	default:
		return nil
	}
	return point
}

// comparisons compares a cell with each of its controls that has been measured.
func (r *scaleResults) comparisons(c cell) (all []*figure) {
	if c.store != "pontoon" || c.layout == separateLayout {
		return nil
	}
	for _, control := range r.controls(c) {
		other := cell{control.system, c.load, c.callers}
		if other == c || len(r.windows[other]) == 0 {
			continue
		}
		rate := r.compare(c, other, windowRate)
		rate.Goal = control.goal
		all = append(all, rate)
		if control.store != "etcd" {
			all = append(all, r.compare(c, other, windowCPU), r.compare(c, other, windowFrames))
		}
	}
	return all
}

// control is a system to compare with. goal is the least ratio of the rates, or 0.
type control struct {
	system
	goal float64
}

func (r *scaleResults) controls(c cell) []control {
	separate := control{system: system{"pontoon", c.nodes, separateLayout}}
	etcd := control{system: system{"etcd", c.nodes, separateLayout}}
	old := control{system: system{"old", c.nodes, c.layout}}
	firstLayout := control{system: system{"pontoon", c.nodes, r.o.scale.layouts()[0]}}

	splitByHand := c.layout == spreadLayout && c.load.splitByHand
	if (splitByHand || !c.handMade()) && !r.o.quick {
		old.goal = oldGoal
		targetsApply := c.nodes == targetNodes && c.callers == targetCallers && r.o.quota > 0
		if target := scaleTargets[c.row(c.load)]; targetsApply && target > 0 {
			separate.goal = target
			etcd.goal = etcdGoal
		} else if targetsApply && splitByHand {
			etcd.goal = splitGoal
		}
	}
	if c.layout == tenantLayout {
		return []control{separate, etcd, old}
	}
	return []control{separate, etcd, old, firstLayout}
}

// compare returns the figure of two cells, whose ratio is that of their medians.
func (r *scaleResults) compare(a, b cell, m measurand) *figure {
	ours, invalid := r.counted(a)
	theirs, invalidControl := r.counted(b)
	return &figure{
		Name:     fmt.Sprintf("%v / %v%s", a, b.system, m.name),
		Unit:     m.unit,
		A:        m.values(ours),
		B:        slices.Repeat([]float64{median(m.values(theirs))}, len(ours)),
		ByMedian: true,
		Invalid:  cmp.Or(invalid, invalidControl),
	}
}
