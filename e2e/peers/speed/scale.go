package main

import (
	"errors"
	"flag"
	"fmt"
	"slices"
	"strings"
)

// The scale-out benchmark compares one cluster with the alternative to it: separate clusters of three on as many nodes.
// Every node of every system has the same CPU quota, callers, connections and number of keys.
//
//	scale.go          which systems and loads a run has, and in which order
//	scalesystem.go    starting a system, and placing its ranges
//	scalewindow.go    one measurement
//	scalefigures.go   the comparisons, and their goals
//	generator.go      the callers

const (
	scaleReplicas = 3
	// scaleNodesMax is the number of letters, which name the parts of the keyspace.
	scaleNodesMax = 26
	// lineupNodesMax limits the nodes of different sizes and stores that run at once, because idle ones use the machine too.
	lineupNodesMax = 27
)

// scaleLoad is a workload of the scale-out benchmark.
type scaleLoad struct {
	name  string
	title string // of its panel in the chart; "": it has none
	operation
	driver driver
	// splitByHand is for a load that placement would keep in one range. It runs on spreadLayout instead of grownLayout.
	splitByHand bool
}

var scaleLoads = []scaleLoad{
	{name: "put", title: "Puts", operation: operation{putShare: 1}},
	{name: "update", title: "Updates", operation: operation{update: true}},
	{name: "get", title: "Gets"},
	{name: "txn", title: "Txns, split by hand", operation: operation{txn: true}, splitByHand: true},
	{name: "mixed", operation: operation{putShare: 0.05}},
	{name: "client-update", operation: operation{update: true}, driver: optionDriver},
	{name: "client-get", driver: optionDriver},
	// These confirm that etcd's client sees the same ratios as the raw driver.
	{name: "clientv3-put", operation: operation{putShare: 1}, driver: etcdDriver},
	{name: "clientv3-get", driver: etcdDriver},
}

// A row is a load with random keys, or, if its name has tenantRow as a prefix, with partitioned keys.
const (
	tenantRow        = "tenant-"
	defaultScaleRows = "put,update,get,txn,mixed,tenant-put,tenant-update,tenant-get,tenant-mixed,client-update,client-get"
)

// The layouts say how the keys of a system get to its nodes.
const (
	// grownLayout starts with three nodes and default flags. The others join under load, and placement does the rest.
	grownLayout = "grown"
	// spreadLayout is made by hand: each node leads one range.
	spreadLayout = "spread"
	// reservedLayout is spreadLayout without a range for the sequencer's node.
	reservedLayout = "reserved"
	// tenantLayout has rules that confine each part of the keys to three nodes, to which its callers connect.
	tenantLayout = "tenants"
	// separateLayout is the control: each part of the keys has a cluster of three.
	separateLayout = "separate"
)

// system is a number of nodes that serve a keyspace together.
type system struct {
	store  string // pontoon, old or etcd
	nodes  int
	layout string
}

func (s system) String() string {
	if s.layout == separateLayout {
		return fmt.Sprintf("%dx%d %s", s.nodes/scaleReplicas, scaleReplicas, s.store)
	}
	name := fmt.Sprint(s.nodes, " nodes")
	if s.layout != grownLayout {
		name += ", " + s.layout
	}
	if s.store == "old" {
		name += ", -old"
	}
	return name
}

func (s system) handMade() bool { return s.layout == spreadLayout || s.layout == reservedLayout }

// row returns the name of a load on this system.
func (s system) row(l scaleLoad) string {
	if s.layout == tenantLayout {
		return tenantRow + l.name
	}
	return l.name
}

// scaleOptions are the flags that only scale and tune have.
type scaleOptions struct {
	windows      int
	clientQuota  float64
	layoutList   string
	memoryLimit  string
	skipSeparate bool
}

func (o *scaleOptions) register(fs *flag.FlagSet) {
	fs.IntVar(&o.windows, "windows", 5, "scale, tune: `number` of measurements of each row with a target, or of all with -old or -layout")
	fs.Float64Var(&o.clientQuota, "client-quota", 7,
		"scale, tune: a lower -quota for the rows with etcd's client, which needs much of the machine itself")
	fs.StringVar(&o.layoutList, "layout", grownLayout, "scale, tune: `layouts` to compare, separated by commas: grown (by placement), "+
		"spread (each node leads one range) or reserved (each but the sequencer's)")
	fs.StringVar(&o.memoryLimit, "memory", "768MiB", "scale, tune: --memory-limit of each Pontoon node, so that 27 fit into 24 GiB; "+
		"empty: each may use most of the machine")
	fs.BoolVar(&o.skipSeparate, "skip-separate", false, "scale, tune: do not measure separate Pontoon clusters")
}

func (o *scaleOptions) layouts() []string { return strings.Split(o.layoutList, ",") }

func (o *options) scaleRules() []flagRule {
	known := 0
	for _, layout := range []string{grownLayout, spreadLayout, reservedLayout} {
		if slices.Contains(o.scale.layouts(), layout) {
			known++
		}
	}
	return []flagRule{
		{"layout", "some of grown, spread and reserved, each once", known == len(o.scale.layouts())},
		{"replicas", "3 in this mode", o.replicas == scaleReplicas},
		{"nodes", fmt.Sprint("at most ", scaleNodesMax, " in this mode"), o.nodes <= scaleNodesMax},
		{"keys", fmt.Sprint(fillBatch, " or more in this mode"), o.keys >= fillBatch},
		{"value", fmt.Sprint("at most ", rawValueMax, " in this mode"), o.value <= rawValueMax},
		{"time", "more than 0 in this mode", o.time > 0},
		{"rtt", "0 in this mode, because joining nodes get no delay", o.rtt == 0},
		{"windows", "1 or more", o.scale.windows >= 1},
		{"client-quota", "1 or more", o.scale.clientQuota >= 1},
	}
}

// scale measures the selected rows on all systems.
func scale(o *options) ([]*figure, error) {
	var rows []string
	for _, l := range scaleLoads {
		rows = append(rows, l.name, tenantRow+l.name)
	}
	if err := o.checkOnly(rows...); err != nil {
		return nil, err
	}
	lineups := o.lineups()
	if len(lineups) == 0 {
		return nil, errors.New("invalid -nodes: expected 6, 9 or another multiple of 3 for the rows of tenants")
	}
	groups, err := o.prepareQuotas()
	if err != nil {
		return nil, err
	}
	results := &scaleResults{o: o, windows: map[cell][]window{}}
	for range o.rounds {
		for _, lineup := range lineups {
			results.measure(groups, lineup)
		}
	}
	return results.figures(), nil
}

// lineups returns the systems of a run. Those of one lineup run at the same time, and take turns window by window, so
// that a drift in the machine's speed affects them alike. If the systems do not all fit, each size has its own lineup, and so has etcd.
func (o *options) lineups() [][]system {
	var all [][]system
	for _, nodes := range slices.Backward(o.nodeCounts) {
		all = append(all, o.systemsOf(nodes))
	}
	if o.nodes%scaleReplicas == 0 && !o.skipEtcd {
		all = append(all, []system{{"etcd", o.nodes, separateLayout}})
	}
	all = slices.DeleteFunc(all, func(lineup []system) bool { return len(lineup) == 0 })
	together := slices.Concat(all...)
	nodes := 0
	for _, s := range together {
		nodes += s.nodes
	}
	if len(all) > 1 && nodes <= lineupNodesMax {
		return [][]system{together}
	}
	return all
}

// systemsOf returns the Pontoon systems of one size that have a selected row.
func (o *options) systemsOf(nodes int) []system {
	layouts := o.scale.layouts()
	if nodes == scaleReplicas {
		layouts = []string{grownLayout} // there is nothing to place
	} else if slices.Contains(layouts, grownLayout) && !slices.Contains(layouts, spreadLayout) {
		layouts = append(layouts, spreadLayout) // see scaleLoad.splitByHand
	}
	partitioned := nodes == o.nodes && nodes > scaleReplicas && nodes%scaleReplicas == 0
	if partitioned {
		layouts = append(layouts, tenantLayout)
	}
	var all []system
	for _, layout := range layouts {
		all = append(all, system{"pontoon", nodes, layout})
		if o.old != "" {
			all = append(all, system{"old", nodes, layout})
		}
	}
	if partitioned && !o.scale.skipSeparate {
		all = append(all, system{"pontoon", nodes, separateLayout})
	}
	return slices.DeleteFunc(all, func(s system) bool { return len(o.loadsOf(s)) == 0 })
}

// loadsOf returns the loads to measure on a system.
func (o *options) loadsOf(s system) (loads []scaleLoad) {
	for _, l := range scaleLoads {
		// The keys of separate clusters are always partitioned, so one measurement is the control of both rows.
		controlsTenants := s.layout == separateLayout && o.selected(tenantRow+l.name)
		if (o.selected(s.row(l)) || controlsTenants) && o.suits(s, l) {
			loads = append(loads, l)
		}
	}
	return loads
}

// suits reports whether a system's layout is one on which a load is measured.
func (o *options) suits(s system, l scaleLoad) bool {
	switch {
	case s.layout == grownLayout && s.nodes > scaleReplicas:
		return !l.splitByHand
	case s.handMade():
		return l.splitByHand || slices.Contains(o.scale.layouts(), s.layout)
	}
	return true
}

// windowsOf returns how often a cell is measured. Those that only give context get a single window.
func (o *options) windowsOf(c cell) int {
	hasTarget := (scaleTargets[c.load.name] > 0 || c.load.splitByHand) && c.callers == targetCallers
	comparesVariants := o.old != "" || o.scale.layoutList != grownLayout
	if hasTarget || comparesVariants {
		return o.scale.windows
	}
	return 1
}

// measure starts the systems of a lineup, measures all their cells, and stops them.
func (r *scaleResults) measure(groups cgroups, lineup []system) {
	var running []*runningSystem
	history := 0
	for _, s := range lineup {
		if s.store == "etcd" { // it is the last, and begins without history
			history = 0
		}
		started := r.o.startSystem(groups, s, history)
		defer started.stop()
		running = append(running, started)
		if s.layout == grownLayout {
			history = max(history, started.placementWrites)
		}
	}
	// The most callers come first, because placement has adapted to them.
	for _, callers := range slices.Backward(r.o.callers) {
		for _, l := range scaleLoads {
			r.takeTurns(running, l, callers)
		}
	}
}

// takeTurns measures a load on each system that has it.
func (r *scaleResults) takeTurns(running []*runningSystem, l scaleLoad, callers int) {
	turns := slices.DeleteFunc(slices.Clone(running), func(s *runningSystem) bool {
		return !slices.Contains(r.o.loadsOf(s.system), l)
	})
	if len(turns) == 0 {
		return
	}
	for range r.o.windowsOf(cell{turns[0].system, l, callers}) {
		for _, s := range turns {
			r.add(cell{s.system, l, callers}, s.measure(l, callers, running))
			_ = r.o.write(r.figures()) // for an interrupted run; the final write reports errors
		}
	}
	for _, s := range turns {
		s.saveProfiles(l, callers)
	}
	r.logRatios(l, callers)
}

// logRatios shows the comparisons of a load as soon as they are known.
func (r *scaleResults) logRatios(l scaleLoad, callers int) {
	for _, c := range r.cells {
		if c.load != l || c.callers != callers {
			continue
		}
		for _, f := range r.comparisons(c) {
			ratio, _ := f.ratio()
			logAs("RATIO", "%.2f  %s", ratio, f.Name)
		}
	}
}
