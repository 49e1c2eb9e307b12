package main

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"time"
)

const (
	// scaleRanges is the default for modes that split by hand. It divides evenly among 3, 6 and 9 nodes.
	scaleRanges, scaleReplicas = 54, 3
	fewCallers, manyCallers    = 120, 2400
	// Overload is overloadFactor times the callers that saturate a cluster. They have etcdctl's default timeout.
	overloadFactor, goodputTimeout = 10, 5 * time.Second
)

// setup is one of the clusters that a round compares. With one range, it starts with one node per replica and grows
// under load. With manual splits, all nodes start together.
type setup struct {
	store         string
	nodes, ranges int
	part          int // which of several separate clusters this is, from 1
	clusters      int // if not 0, the nodes form this many separate clusters
}

func (s setup) String() string {
	if s.clusters > 0 {
		return fmt.Sprintf("%d %s clusters", s.clusters, s.store)
	}
	if s.part > 0 {
		return fmt.Sprintf("%s cluster %d", s.store, s.part)
	}
	name := fmt.Sprint(s.nodes, " nodes")
	switch s.store {
	case "etcd":
		return s.store
	case "old":
		name += " of -old"
	}
	if s.ranges > 1 {
		name += fmt.Sprintf(" with %d ranges", s.ranges)
	}
	return name
}

// comparison is a run of workloads on several clusters.
type comparison struct {
	o       *options
	ours    []setup // by size
	samples matrix
	rests   []*figure     // how long placement took
	growth  time.Duration // how long the latest cluster was under load before its first measurement
	// equalOnly limits the other side to separate etcd clusters.
	equalOnly bool
}

func newComparison(o *options, samples matrix) *comparison {
	c := &comparison{o: o, samples: samples}
	for _, nodes := range o.nodeCounts {
		c.ours = append(c.ours, setup{store: "pontoon", nodes: nodes, ranges: o.rangeCounts[0]})
	}
	return c
}

// scale compares clusters that have grown under load with the cluster that they started as, and with etcd. The
// largest is also compared with separate clusters on as many nodes.
func scale(o *options) ([]*figure, error) { return newComparison(o, matrix{}).run() }

// contention compares transactions that conflict across many ranges with etcd's.
func contention(o *options) ([]*figure, error) {
	return (&comparison{o: o, ours: []setup{manyRanges, manyNodes}, samples: matrix{}}).run()
}

func (c *comparison) etcd() setup    { return setup{store: "etcd", nodes: c.o.replicas, ranges: 1} }
func (c *comparison) largest() setup { return c.ours[len(c.ours)-1] }

// isBaseline reports whether a cluster is judged at its best number of callers, instead of the highest.
func (c *comparison) isBaseline(s setup) bool { return s.nodes == c.o.replicas }

func (c *comparison) overloads(s setup) bool { return c.o.overload && s == c.largest() }

func (c *comparison) setups() (all []setup) {
	if !c.o.skipEtcd && !c.equalOnly {
		all = append(all, c.etcd())
	}
	for _, s := range c.ours {
		if all = append(all, s); c.o.old != "" {
			all = append(all, setup{store: "old", nodes: s.nodes, ranges: s.ranges})
		}
	}
	return all
}

// families returns the selected workloads, grouped by the cluster that they share.
func (o *options) families() (all [][]scaleWork, err error) {
	var names []string
	for _, family := range scaleFamilies {
		first := !o.reuse || len(all) == 0 || family[0].moving()
		for _, w := range family {
			if names = append(names, w.name); !o.selected(w.name) {
				continue
			}
			if first || o.fresh && !w.moving() {
				all, first = append(all, nil), false
			}
			all[len(all)-1] = append(all[len(all)-1], w)
		}
	}
	return all, o.checkOnly(names...)
}

func (c *comparison) run() ([]*figure, error) {
	families, err := c.o.families()
	if err != nil {
		return nil, err
	}
	groups, err := c.o.prepareQuotas()
	if err != nil {
		return nil, err
	}
	setups := c.setups()
	for round := range c.o.rounds {
		began := time.Now()
		for _, family := range families {
			for _, s := range setups { // innermost, because the machine's speed drifts
				if s == c.etcd() {
					c.runEtcd(groups, family, round)
					continue
				}
				for _, levels := range c.clusters(s, family) {
					c.runFamily(groups, s, family, levels, round)
				}
				if s == c.largest() && !family[0].moving() {
					for _, separate := range c.separate() {
						c.runSeparate(groups, separate, family)
					}
				}
			}
			_ = c.o.write(c.figures()) // for an interrupted run; the final write reports errors
		}
		slices.Reverse(setups)
		fmt.Fprintf(os.Stderr, "round %d of %d took %.0f s\n", round+1, c.o.rounds, time.Since(began).Seconds())
	}
	return c.figures(), nil
}

// runEtcd starts a cluster for each measurement. After an overload, etcd needs minutes to apply its backlog, which would
// spoil the next result.
func (c *comparison) runEtcd(groups cgroups, family []scaleWork, round int) {
	for _, w := range family {
		// needs compares the rounds so far, so it must not see a sample of this one.
		levels := slices.DeleteFunc(slices.Clone(c.o.callers), func(n int) bool {
			return w.moving() || !c.needs(cell{c.etcd(), w.name, n}, round)
		})
		for _, callers := range levels {
			c.runFamily(groups, c.etcd(), []scaleWork{w}, counts{callers}, round)
		}
	}
}

// clusters returns the numbers of callers to measure, grouped by the cluster that they share. Automatic splits depend on
// the load, so the fewest callers get a cluster of their own.
func (c *comparison) clusters(s setup, family []scaleWork) []counts {
	switch all := c.o.callers; {
	case family[0].moving() && s != c.largest():
		return nil
	case family[0].moving():
		return []counts{all[len(all)-1:]}
	case s.ranges > 1 || c.o.offPeak || len(all) == 1:
		return []counts{all}
	default:
		return []counts{all[:1], all[1:]}
	}
}

// startFamily starts and preloads the initial nodes of a cluster, and returns a job for each workload.
func (o *options) startFamily(groups cgroups, s setup, family []scaleWork) (t *throttled, jobs []job) {
	initial := s.nodes
	if s.ranges == 1 {
		initial = o.replicas
	}
	t = must(o.startThrottled(groups, s, initial))
	t.preload(o.keys, o.distribution.key, putRequest)
	t.throttle()
	for _, w := range family {
		jobs = append(jobs, w.start(o))
	}
	return t, jobs
}

// runFamily measures workloads on one new cluster. The most callers come first, so that placement sees a steady load
// until they are done.
func (c *comparison) runFamily(groups cgroups, s setup, family []scaleWork, levels counts, round int) {
	o := c.o
	t, jobs := o.startFamily(groups, s, family)
	defer t.stop()
	most := slices.Max(levels)
	for _, callers := range slices.Backward(levels) {
		for i, w := range family {
			at := cell{s, w.name, callers}
			if callers == most && (i == 0 || w.moving()) {
				c.samples.add(at, c.adapt(t, at, jobs[i]))
			} else if c.needs(at, round) {
				c.samples.add(at, t.run(w.name, jobs[i], t.phase(jobs[i], callers), nil))
			}
		}
	}
	if !c.overloads(s) || family[0].moving() || most < slices.Max(o.callers) {
		return
	}
	for i, w := range family {
		c.samples.add(cell{s, w.name, overloaded}, t.overload(w.name, jobs[i], overloadFactor*c.saturating(s, w.name)))
	}
}

// needs reports whether a cell has to be measured. Numbers of callers between the lowest and the highest only serve to
// find a peak, as does the highest for etcd, so later rounds skip those that were not the best.
func (c *comparison) needs(at cell, round int) bool {
	if at.callers == c.o.callers[0] || at.callers == slices.Max(c.o.callers) && at.setup != c.etcd() {
		return true
	}
	if round == 0 {
		return c.isBaseline(at.setup) || c.overloads(at.setup)
	}
	return len(c.samples[at]) == round && c.best(at.setup, at.work, round) == at
}

// adapt joins the missing nodes under a load, waits for placement, and measures the load.
func (c *comparison) adapt(t *throttled, at cell, j job) sample {
	began := time.Now()
	if len(t.Nodes) < at.nodes {
		t.traffic.change(t.phase(j, at.callers))
		t.growTo(at.nodes)
		t.logf("all nodes are ready after %.0f s", time.Since(began).Seconds())
	}
	return t.run(at.work, j, t.phase(j, at.callers), func() {
		changed := t.settle(began)
		c.growth = time.Since(began)
		if limit := c.o.wait - c.o.rest; at.store == "pontoon" && limit > 0 {
			c.rests = mergeRound(c.rests, []*figure{{
				Name: fmt.Sprintf("%s, %v: last change of placement", at.work, at), Unit: "s",
				A: []float64{changed.Seconds()}, B: []float64{limit.Seconds()}, Goal: 1, Less: true, ByMedian: true,
			}})
		}
	})
}

// run measures a phase of a job, after a warm-up and an optional wait. The watchers are new, so they have no backlog
// from an earlier phase.
func (t *throttled) run(work string, j job, p *phase, wait func()) sample {
	if j.watched != nil {
		t.traffic.begin(t.phase(j, min(p.callers, fewCallers)), 0) // an overloaded node may reject watchers
		j.watched.start(t.cluster)
	}
	created := time.Now()
	t.traffic.begin(p, t.o.warm)
	// On saturated nodes, a new watcher can take longer to start than the measurement lasts.
	if j.watched != nil && await(lateMax, j.watched.receiving) {
		t.logf("%s: all watchers had an event within %.1f s", work, time.Since(created).Seconds())
	}
	if wait != nil {
		wait()
	}
	s := t.measure(work, p, j.watched)
	if err := j.watched.stop(); err != nil {
		s.fault = err.Error()
		t.logf("%s: %s", work, s.fault)
	}
	return s
}

// overload measures the goodput of too many callers, which must cause no election or eviction.
func (t *throttled) overload(work string, j job, callers int) sample {
	const elections = "pontoon_raft_failover_elections_total"
	before := sumOf(t.scrape(), elections)
	p := t.phase(j, callers)
	p.timeout = goodputTimeout
	began := time.Now()
	// A collapse begins only when the first callers give up.
	s := t.run(work, j, p, func() { time.Sleep(goodputTimeout - time.Since(began)) })
	t.traffic.begin(t.phase(j, callers/overloadFactor), 0)
	// A node stays unfit for longer than the overload lasts.
	if n, slow := sumOf(t.scrape(), elections)-before, t.slowNodes(); n > 0 || len(slow) > 0 {
		s.fault = cmp.Or(s.fault, fmt.Sprintf("%.0f elections and %d slow nodes %q", n, len(slow), slow))
		t.logf("%s: %s", work, s.fault)
	}
	return s
}
