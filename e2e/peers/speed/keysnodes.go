package main

import (
	"fmt"
	"os"
)

const (
	presplitRanges = 18 // which divides evenly among three nodes, and among nine
	presplitGoal   = 2  // the rate of nine nodes, as a multiple of that of three
)

// presplitLoad compares a load of -size keys on nine nodes with one on three. Each node has a CPU quota.
func presplitLoad(o *options) ([]*figure, error) {
	groups, err := o.prepareQuotas()
	if err != nil {
		return nil, err
	}
	f := &figure{Name: "presplit load, nine nodes compared with three", Unit: "/s", Goal: presplitGoal}
	for range o.rounds {
		nine := o.presplitLoadRate(groups, 9)
		three := o.presplitLoadRate(groups, 3)
		f.add(nine, three)
	}
	return []*figure{f}, nil
}

// presplitLoadRate follows the manual's steps for a bulk load on a new cluster, and returns the keys per second.
func (o *options) presplitLoadRate(groups cgroups, nodes int) float64 {
	t := must(o.startThrottled(groups, setup{name: fmt.Sprint(nodes, " nodes"), store: "pontoon", nodes: nodes, ranges: 1}))
	defer t.stop()
	keys := keySet{"/presplit/", o.size}
	hashedKey := func(i int) string {
		const goldenRatio = 0x9e3779b97f4a7c15 // its multiples are evenly distributed
		return fmt.Sprintf("%s%016x", keys.prefix(), uint64(i)*goldenRatio)
	}
	r := &keysRun{bench: t.bench}
	file := r.writeKeys(keys.size, hashedKey)
	defer func() { check(os.Remove(file)) }()

	t.command("balance", "settings", "freeMin=0.001", "--yes") // the nodes share one disk
	t.command("range", "presplit", keys.prefix(), "--ranges", fmt.Sprint(presplitRanges), "--alphabet", "hex", "--yes")
	_, before := t.layout(t.ctx)
	t.logf("before the load: %s", before)
	t.throttle()
	var cost processCost
	used, _ := t.observe(func() { cost = r.runCommand(keys, "load", "Created", file, "--yes") })
	_, after := t.layout(t.ctx)
	t.logf("after the load: %s; %v", after, used)
	return cost.rate(keys)
}
