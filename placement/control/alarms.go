package control

import (
	"sync"
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/overview"
	"github.com/prometheus/client_golang/prometheus"
)

// findings are the cluster-wide metrics that the placement leader exports. They are computed with each plan, so a
// scrape costs the same with any number of ranges.
type findings struct {
	mu     sync.Mutex
	known  bool            // guarded by mu: this replica leads, and has planned
	counts overview.Counts // guarded by mu
	paused map[string]bool // guarded by mu: the paused schedulers, by name
	fatal  float64         // guarded by mu: share of the node pairs whose loss stops a range

	panicked atomic.Pointer[plannerPanic]
}

var (
	descRanges = prometheus.NewDesc("pontoon_ranges",
		"Ranges by state: leaderless, thin (under-replicated) or whole. Reported only by the placement leader.",
		[]string{"state"}, nil)
	descNodes = prometheus.NewDesc("pontoon_nodes",
		"Nodes in the cluster, excluding those that are leaving. Reported only by the placement leader.", nil, nil)
	descMayFail = prometheus.NewDesc("pontoon_nodes_may_fail",
		"Node failures tolerated before a range loses quorum. Reported only by the placement leader.", nil, nil)
	descFatalPairs = prometheus.NewDesc("pontoon_fatal_node_pairs_ratio",
		"Fraction of node pairs whose joint loss would cost a range its quorum. Reported only by the placement leader.",
		nil, nil)
	descPaused = prometheus.NewDesc("pontoon_balance_paused",
		"Whether an operator has paused the scheduler. Reported only by the placement leader.",
		[]string{"scheduler"}, nil)
)

// find computes the cluster-wide metrics from what the leader knows after a plan.
func (f *findings) find(s *overview.State) {
	counts := overview.Count(s)
	fatal, pairs := balancer.FatalPairs(s.Cluster)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.known, f.counts, f.paused = true, counts, s.Cluster.Settings.Paused
	f.fatal = float64(fatal) / float64(max(pairs, 1))
}

// forget clears the cluster-wide metrics when this replica stops leading.
func (f *findings) forget() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.known = false
}

func (f *findings) collect(ch chan<- prometheus.Metric) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.known {
		return
	}
	gauge := func(d *prometheus.Desc, v int, labels ...string) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, float64(v), labels...)
	}
	gauge(descRanges, f.counts.Leaderless, "leaderless")
	gauge(descRanges, f.counts.Thin, "thin")
	gauge(descRanges, f.counts.Whole, "whole")
	gauge(descNodes, f.counts.Nodes)
	gauge(descMayFail, f.counts.MayFail)
	ch <- prometheus.MustNewConstMetric(descFatalPairs, prometheus.GaugeValue, f.fatal)
	for _, name := range balancer.SchedulerNames() {
		gauge(descPaused, b2i(f.paused[name]), name)
	}
}
