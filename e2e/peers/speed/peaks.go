package main

import (
	"fmt"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// peakWork is a workload whose callers use etcd's client, and send as fast as they are answered.
type peakWork struct {
	name    string
	request func(*caller) error
	keys    int
	skewed  bool
}

// peakCell is a workload on a Pontoon cluster of a fixed shape, with a number of callers in total.
type peakCell struct {
	work          string
	nodes, ranges int
	callers       int
}

// contentionGoals are multiples of etcd's rate, without a quota.
var contentionGoals = map[peakCell]float64{
	{"txn-skew", 6, 120, 300}:    0.6,
	{"batch-skew", 6, 120, 300}:  0.9,
	{"txn-skew", 3, 1000, 300}:   0.5,
	{"batch-skew", 3, 1000, 300}: 0.6,
}

// contention compares transactions that conflict across many ranges with etcd's.
func contention(o *options) ([]*figure, error) {
	works := []peakWork{
		{name: "txn", request: txnRequest, keys: loadSpan},
		{name: "batch", request: batchRequest, keys: loadSpan},
		{name: "txn-skew", request: txnRequest, keys: loadSpan, skewed: true},
		{name: "batch-skew", request: batchRequest, keys: loadSpan, skewed: true},
	}
	return o.comparePeaks(works, []setup{{nodes: 6, ranges: 120}, {nodes: 3, ranges: 1000}})
}

// throughput compares puts, gets and gets of one key on a cluster with one range.
func throughput(o *options) ([]*figure, error) {
	works := []peakWork{
		{name: "put", request: putRequest, keys: loadSpan},
		{name: "get", request: getRequest, keys: o.keys},
		{name: "hot", request: getRequest, keys: 1},
	}
	return o.comparePeaks(works, []setup{{nodes: o.nodes, ranges: 1}})
}

// comparePeaks compares the selected workloads on each shape of cluster with etcd, or with -old in the same shape.
func (o *options) comparePeaks(works []peakWork, shapes []setup) (figures []*figure, err error) {
	var names []string
	for _, w := range works {
		names = append(names, w.name)
	}
	if err := o.checkOnly(names...); err != nil {
		return nil, err
	}
	works = slices.DeleteFunc(works, func(w peakWork) bool { return !o.selected(w.name) })
	groups, err := o.prepareQuotas()
	if err != nil {
		return nil, err
	}
	for range o.rounds {
		for _, callers := range o.callers {
			figures = mergeRound(figures, o.peakRound(groups, works, shapes, callers))
		}
		_ = o.write(figures) // for an interrupted run; the final write reports errors
	}
	return figures, nil
}

func (o *options) peakRound(groups cgroups, works []peakWork, shapes []setup, callers int) (figures []*figure) {
	var theirs []sample
	if o.old == "" {
		// etcd can need minutes to apply the backlog of one workload, so each gets a new cluster.
		etcd := setup{name: "etcd", store: "etcd", nodes: o.members("etcd"), ranges: 1}
		for _, w := range works {
			theirs = append(theirs, o.measurePeaks(groups, etcd, []peakWork{w}, callers)...)
		}
	}
	for _, s := range shapes {
		shape := fmt.Sprint(s.nodes, " nodes")
		if s.ranges > 1 {
			shape += fmt.Sprintf(" with %d ranges", s.ranges)
		}
		if o.old != "" {
			old := setup{name: shape + ", -old", store: "old", nodes: s.nodes, ranges: s.ranges}
			theirs = o.measurePeaks(groups, old, works, callers)
		}
		ours := o.measurePeaks(groups, setup{name: shape, store: "pontoon", nodes: s.nodes, ranges: s.ranges}, works, callers)
		for i, w := range works {
			f := &figure{Name: fmt.Sprintf("%s: %s, %d callers", w.name, shape, callers), Unit: "/s", ByMedian: true}
			f.add(ours[i].perSecond, theirs[i].perSecond)
			if o.old != "" {
				f.Goal = oldGoal
			} else if o.quota == 0 {
				f.Goal = contentionGoals[peakCell{w.name, s.nodes, s.ranges, callers}]
			}
			if failed := max(ours[i].failed, theirs[i].failed); failed > failedMax {
				f.Note = fmt.Sprintf("%.0f%% of one side's requests failed", 100*failed)
			}
			figures = append(figures, f)
		}
	}
	return figures
}

// measurePeaks measures workloads on one new cluster. Placement adapts to the first.
func (o *options) measurePeaks(groups cgroups, s setup, works []peakWork, callers int) (samples []sample) {
	t := must(o.startThrottled(groups, s))
	defer t.stop()
	t.preload(o.keys, o.distribution.key, putRequest)
	t.throttle()
	for i, w := range works {
		d := o.distribution
		d.skewed = d.skewed || w.skewed
		p := t.phase(job{request: w.request, key: d.among(w.keys)}, callers)
		t.traffic.begin(p, o.warm)
		if i == 0 {
			t.settle(time.Now(), &p.done)
		}
		samples = append(samples, t.measure(w.name, p, nil))
	}
	return samples
}

func getRequest(c *caller) error { return failure(c.Get(c.ctx, c.key())) }

// txnRequest compares one key, and puts it and another.
func txnRequest(c *caller) error {
	keys := distinct(2, c.key)
	always := clientv3.Compare(clientv3.Version(keys[0]), "<", 1<<30)
	resp, err := c.Txn(c.ctx).If(always).Then(putsOf(keys)...).Commit()
	if err == nil && !resp.Succeeded {
		abort(fmt.Errorf("a compare of %s failed that always holds", keys[0]))
	}
	return err
}

func batchRequest(c *caller) error {
	return failure(c.Txn(c.ctx).Then(putsOf(distinct(16, c.key))...).Commit())
}

func distinct(n int, draw func() string) []string {
	keys := make([]string, 0, n)
	for len(keys) < n {
		if key := draw(); !slices.Contains(keys, key) {
			keys = append(keys, key)
		}
	}
	return keys
}

func putsOf(keys []string) []clientv3.Op {
	ops := make([]clientv3.Op, len(keys))
	for i, key := range keys {
		ops[i] = clientv3.OpPut(key, loadValue)
	}
	return ops
}
