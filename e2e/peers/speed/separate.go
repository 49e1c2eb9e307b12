package main

import (
	"cmp"
	"fmt"
	"slices"
	"sync"
	"time"
)

// The alternative to one large cluster is to shard by hand: separate clusters on the same nodes, which divide the callers.

// separateGoals are multiples of the total rate of three etcd clusters, for nine saturated nodes.
var separateGoals = map[string]float64{"put": 2.1, "update": 1.7, "get-skew": 1.5, "watched": 1.2, "hot": 1.5}

const separateNodes, separateCallers = 9, 1500

// equalHardware is the part of scale that gives both stores the same nodes.
func equalHardware(o *options) ([]*figure, error) {
	c := newComparison(o, matrix{})
	c.equalOnly = true
	return c.run()
}

// separateClusters returns how many clusters replace the largest one. There are none unless its nodes divide evenly.
func (o *options) separateClusters() int {
	if o.skipSeparate || o.quota == 0 || !o.sharded() || o.nodes%o.replicas != 0 {
		return 0
	}
	return o.nodes / o.replicas
}

// separate returns the alternatives to the largest cluster.
func (c *comparison) separate() (all []setup) {
	o, nodes, clusters := c.o, c.o.nodes, c.o.separateClusters()
	if clusters == 0 {
		return nil
	}
	if !o.skipEtcd {
		all = append(all, setup{store: "etcd", nodes: nodes, clusters: clusters})
	}
	if c.equalOnly {
		return all
	}
	return append(all, setup{store: "pontoon", nodes: nodes, clusters: clusters})
}

// runSeparate repeats the largest cluster's measurements with the most callers on separate clusters. More data slows a
// store, so they first run for as long as that cluster took to grow.
func (c *comparison) runSeparate(groups cgroups, s setup, family []scaleWork) {
	parts, jobs := make([]*throttled, s.clusters), make([][]job, s.clusters)
	for i := range parts {
		parts[i], jobs[i] = c.o.startFamily(groups, setup{store: s.store, nodes: c.o.replicas, ranges: 1, part: i + 1}, family)
		defer parts[i].stop()
	}
	callers, grown := slices.Max(c.o.callers), time.Now().Add(c.growth)
	for at, w := range family {
		samples := make([]sample, len(parts))
		var warm sync.WaitGroup
		warm.Add(len(parts))
		parallel(len(parts), len(parts), func(i int) {
			t, j := parts[i], jobs[i][at]
			samples[i] = t.run(w.name, j, t.phase(j, (callers+i)/len(parts)), func() {
				time.Sleep(time.Until(grown))
				warm.Done()
				warm.Wait() // the rates add up only if they are measured together
			})
		})
		c.samples.add(cell{s, w.name, callers}, combined(samples))
	}
}

// combined returns the total rate of concurrent samples, with the worst of their failures.
func combined(samples []sample) (total sample) {
	for _, s := range samples {
		total.perSecond += s.perSecond
		total.failed, total.fault = max(total.failed, s.failed), cmp.Or(total.fault, s.fault)
	}
	return total
}

// separateFigures compares a cell of the largest cluster with its alternatives.
func (c *comparison) separateFigures(one cell, title string) (all []*figure) {
	for _, s := range c.separate() {
		f := c.compare(one, cell{s, one.work, one.callers}, 0)
		if s.store == "etcd" && one.nodes == separateNodes && one.callers >= separateCallers && one.ranges == 1 &&
			c.o.replicas == scaleReplicas {
			f.Goal = separateGoals[one.work]
		}
		if c.equalOnly { // otherwise, the chart's line is a single etcd cluster
			c.addToChart(f, title, one, fmt.Sprintf("%v of %d members, in total", s, c.o.replicas))
		}
		all = append(all, f)
	}
	return all
}
