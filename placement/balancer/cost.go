package balancer

import (
	"cmp"
	"fmt"

	"github.com/pontoon-kv/pontoon/internal/threshold"
)

// saturatedFrom is the utilization from which a node or a Raft worker counts as saturated.
const saturatedFrom = 0.7

// capacityMin is a cost that one CPU sustains with any workload. A node that is busy with less is busy with something
// other than its ranges.
var capacityMin = threshold.New("balancer.capacityMin", 1000, 1)

// load returns the range's cost, or its request rate if its leader reports none.
func (r *Range) load() float64 { return cmp.Or(r.Cost, r.Writes+r.Reads) }

// replicaLoad returns the load by which replicas are balanced. Reads count too, because leaders can only spread over
// the nodes that have replicas.
func (r *Range) replicaLoad() float64 { return cmp.Or(r.Cost, r.Writes) }

// utilization returns how busy the node's CPUs or its disk are, whichever is more, from 0 to 1.
func (n *Node) utilization() float64 {
	if n.CPUs == 0 {
		return n.DiskBusy
	}
	return max(n.UsedCPUs/n.CPUs, n.DiskBusy)
}

func (n *Node) bottleneck() string {
	if n.DiskBusy > 0 && n.DiskBusy == n.utilization() {
		return percent(n.DiskBusy) + " disk"
	}
	return percent(n.utilization()) + " CPU"
}

// capacity estimates the cost that a node can lead, or returns 0 if it is unknown.
func (a *account) capacity() float64 {
	if !a.Live || a.utilization() == 0 {
		return 0
	}
	return max(a.ledLoad/a.utilization(), float64(capacityMin.Get())*a.CPUs)
}

// costly reports whether a range takes a good part of its leader's capacity, which may be less than that of other nodes.
func (l *ledger) costly(r *Range, leader int32) bool {
	return leader >= 0 && r.Cost > 0 && r.Cost >= costlyFrom*min(l.splitLoad, cmp.Or(l.nodes[leader].capacity(), l.splitLoad))
}

// dominant reports whether a costly range has nearly all of the cluster's load. Moving it would relieve no node, and
// might take it away from the sequencer.
func (l *ledger) dominant(r *Range) bool {
	return r.Cost >= costlyFrom*l.splitLoad && r.Cost >= 0.8*l.totalLoad
}

// heavy reports whether a range has a good part of the load that a node leads on average.
func (l *ledger) heavy(r *Range) bool { return r.load() >= l.ledLoadMean/3 }

// newPiece reports whether range i is heavy and was split recently. It may have been placed before its cost was known,
// so it moves for its load without a cooldown.
func (s *survey) newPiece(i int32) bool {
	r := &s.ranges[i]
	return r.Cost > 0 && s.ledger.heavy(r) && s.now-r.SplitAt < s.set.MoveAgainAfter
}

// tooCostlyToMerge reports whether range i and its left neighbor together would be close to being divided.
func (s *survey) tooCostlyToMerge(i int32) bool {
	load := s.ranges[i-1].load() + s.ranges[i].load()
	strained := func(n int32) bool { return n >= 0 && s.ledger.nodes[n].utilization() >= saturatedFrom/2 }
	return load >= s.ledger.ledLoadMean && (strained(s.leaders[i-1]) || strained(s.leaders[i])) ||
		load >= costlyFrom*s.ledger.splitLoad
}

// spreadsLoad reports whether load needs the boundary between range i and its left neighbor. If their leaders are colocated,
// a merge only saves work, unless the result would be divided again.
func (s *survey) spreadsLoad(i int32) bool {
	if s.superseded(i) {
		return false
	}
	home := s.leaders[i]
	if costly := s.tooCostlyToMerge(i); !costly || !s.set.OnDemand || s.byRate || home < 0 || home != s.leaders[i-1] || home != s.ledger.home() {
		return costly
	}
	a := &s.ledger.nodes[home]
	// On a machine without an idle CPU, a second worker adds nothing, and waits inflate the workers' time.
	needsWorkers := s.ranges[i-1].Worker+s.ranges[i].Worker >= mergeShare*saturatedFrom && a.MachineBusy < overloadedFrom
	return a.CPUs == 0 || needsWorkers || s.pools[i].hasChoice() && a.utilization() >= saturatedFrom/2
}

// describeCost returns the lines of Explain about a range's cost.
func (l *ledger) describeCost(g *group) []string {
	if g.r.Cost < 1 || g.leader < 0 || l.capacity == 0 {
		return nil
	}
	return []string{fmt.Sprintf("it costs as much as %.0f small requests per second, about %s of what a node can lead; its leader is at %s",
		g.r.Cost, percent(g.r.Cost/l.capacity), l.nodes[g.leader].bottleneck())}
}
