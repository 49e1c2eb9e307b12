package balancer

import (
	"cmp"
	"slices"

	"github.com/pontoon-kv/pontoon/placement/balancer/trend"
)

// Load is compared with what a node can serve, never with the mean: an idle cluster needs no relief, however uneven.
const (
	// A node sheds leaders from a utilization of strainedFrom, and replicas from hotFrom.
	strainedFrom, hotFrom = 0.5, 0.65
	// From overloadedFrom, a node may be serving less than its clients ask for.
	overloadedFrom = 0.95
	// followerShare is a follower's work for a write, relative to the leader's.
	followerShare = 1.0 / 3
)

// usage predicts the utilization of the nodes under other leaders and replicas. A node's level is the work of its
// replicas relative to its capacity, plus what it spends on other work. It exceeds 1 if the node cannot keep up.
type usage struct {
	ledger *ledger
	survey *survey
	trends *trend.Trends

	// By node: the utilization that one unit of work adds, the one that it reports, and the part of that which its
	// replicas do not explain.
	scale, reported, other []float64
	// present has the levels after the planned transfers, and final those after all queued moves too.
	present, final []float64
	// mean is the utilization that all nodes would have if the work were spread perfectly.
	mean float64
	// home is the node on which leaders are colocated, or -1.
	home int32
	// finalLeaders has the expected leader of each range after its move, or -1.
	finalLeaders []int32
	leadership   leadership
}

// observe updates the trends of the ranges. It returns copies of them that refer to their trends.
// Leaders report their history if onDemand is set.
func observe(ranges, buf []Range, onDemand bool, last, next *trend.Trends) []Range {
	next.ObserveRanges(last, len(ranges), func(i int) trend.Sample {
		r := &ranges[i]
		s := trend.Sample{Span: r.Desc.Span, Load: r.load(), Bytes: float64(r.Bytes), Unmeasured: r.Unmeasured}
		if onDemand {
			s.Live = float64(r.liveBytes())
		}
		return s
	})
	buf = append(buf[:0], ranges...)
	for i := range buf {
		buf[i].trend = &next.Ranges[i]
	}
	return buf
}

// leaderWork returns the average work of the range's leader.
func (r *Range) leaderWork() float64 {
	if r.trend == nil {
		return r.load()
	}
	return r.trend.Load
}

// followerWork returns the average work of each of the range's followers.
func (r *Range) followerWork() float64 {
	if r.Writes == 0 {
		return 0
	}
	return followerShare * r.leaderWork() * r.Writes / (r.Writes + r.Reads)
}

// peakWork returns the recent high of leaderWork. Optional steps go by it, so that a lull does not undo a relief.
func (r *Range) peakWork() float64 {
	if r.trend == nil {
		return r.load()
	}
	return r.trend.Peak
}

// idle reports whether it makes no difference to a node's load that it leads the range.
func (r *Range) idle() bool { return r.peakWork() < 1 }

// settledBytes returns the range's size without the history that a compaction may soon remove.
func (r *Range) settledBytes() float64 {
	if r.trend == nil {
		return float64(r.Bytes)
	}
	return max(float64(r.Bytes)-r.trend.Recent(), 0)
}

// measure computes the present levels, and updates the trends of the nodes.
func (u *usage) measure(l *ledger, s *survey, last, next *trend.Trends) {
	count := len(l.nodes)
	*u = usage{ledger: l, survey: s, trends: next, home: l.home(), finalLeaders: u.finalLeaders}
	u.scale, u.reported, u.other = make([]float64, count), make([]float64, count), make([]float64, count)
	u.present = make([]float64, count)
	next.ObserveUsable(l.usable)
	if l.away {
		next.AwayAt = next.At
	}
	next.ObserveLoad(l.mean[byLoad])
	work := u.workByNode()
	var knownWork, usedCPUs []float64
	for n := range l.nodes {
		if a := &l.nodes[n]; a.Live && a.CPUs > 0 {
			u.reported[n] = l.reportedUtilization(a.Node)
			knownWork, usedCPUs = append(knownWork, work[n]), append(usedCPUs, u.reported[n]*a.CPUs)
		}
	}
	allSaturated := u.allSaturated()
	perCPU := max(next.ObserveWork(knownWork, usedCPUs), float64(capacityMin.Get()))
	var demand, capacity float64
	for n := range l.nodes {
		a := &l.nodes[n]
		u.scale[n] = 1 / cmp.Or(perCPU*a.CPUs, l.set.SplitLoad)
		if !a.Live {
			continue
		}
		explained := work[n] * u.scale[n]
		if a.CPUs == 0 {
			u.reported[n] = max(explained, a.DiskBusy)
		}
		// A node with CPU time to spare spends some on smaller batches, so only saturation proves other work. If all
		// nodes are saturated, their utilization does not tell them apart, and their work has to.
		unexplained := (u.reported[n] - explained) * float64(b2i(!allSaturated))
		t := next.ObserveNode(last, a.ID, unexplained, u.reported[n] >= saturatedFrom)
		u.other[n], u.present[n] = t.Other, t.Other+explained
		if u.strained(int32(n)) {
			t.StrainedAt = s.now
			next.Nodes[a.ID] = t
		}
		a.strained = s.now-t.StrainedAt < l.set.lull()
		if a.MayLead() && !l.isReserved(int32(n)) {
			demand, capacity = demand+u.present[n]/u.scale[n], capacity+1/u.scale[n]
		}
	}
	u.mean = demand / max(capacity, 1)
}

// allSaturated reports whether every node that may lead says that it is saturated. The reserved node does not count.
func (u *usage) allSaturated() (all bool) {
	for n := range u.ledger.nodes {
		if a := &u.ledger.nodes[n]; a.MayLead() && !u.ledger.isReserved(int32(n)) {
			if a.CPUs == 0 || u.reported[n] < saturatedFrom {
				return false
			}
			all = true
		}
	}
	return all
}

// workByNode returns the work of each node's replicas.
func (u *usage) workByNode() []float64 {
	work := make([]float64, len(u.ledger.nodes))
	for i := range int32(len(u.survey.ranges)) {
		r := &u.survey.ranges[i]
		follower := r.followerWork()
		for _, rep := range u.survey.replicasOf(i) {
			work[rep.node()] += follower * float64(b2i(!rep.learner()))
		}
		if leader := u.leaderOf(i); leader >= 0 {
			work[leader] += r.leaderWork() - follower
		}
	}
	return work
}

// leaderOf returns the node that leads range i or is about to, or -1.
func (u *usage) leaderOf(i int32) int32 {
	if step := u.survey.ranges[i].Doing; step != nil && step.Kind == TransferLeader {
		return u.ledger.node(step.Node)
	}
	return u.survey.leaders[i]
}

// strained reports whether a node should shed leaders. Both its report and the prediction must say so.
func (u *usage) strained(n int32) bool { return min(u.reported[n], u.present[n]) >= strainedFrom }

// lead returns how much the leadership of range i adds to the level of a node that has a replica.
func (u *usage) lead(i, n int32) float64 {
	r := &u.survey.ranges[i]
	return (r.leaderWork() - r.followerWork()) * u.scale[n]
}

// countTransfer moves the work of leading range i between two nodes.
func (u *usage) countTransfer(i, from, to int32) {
	u.present[from] -= u.lead(i, from)
	u.present[to] += u.lead(i, to)
	if u.ledger.reservation.active {
		u.leadership.levels[from] -= u.lead(i, from)
		u.leadership.levels[to] += u.lead(i, to)
	}
}

// hasRoom reports whether a node can take on more work without needing relief, and has needed none lately.
func (u *usage) hasRoom(n int32, work float64) bool {
	if u.ledger.nodes[n].strained || u.ledger.isReserved(n) {
		return false
	}
	return max(u.present[n], u.reported[n])+work*u.scale[n] < strainedFrom
}

// mayLeadMore reports whether an optional transfer may give range i to a node.
func (u *usage) mayLeadMore(i, n int32) bool {
	r := &u.survey.ranges[i]
	return r.idle() || u.hasRoom(n, r.peakWork()-r.followerWork())
}

// colocated reports whether the leader of range i belongs on the sequencer's node, if the range is on these nodes.
func (u *usage) colocated(i int32, nodes []int32) bool {
	if u.home < 0 || !slices.Contains(nodes, u.home) {
		return false
	}
	rule := u.ledger.set.Rules.Of(u.survey.ranges[i].Desc)
	preferred := func(n int32) bool { return u.ledger.nodes[n].MayLead() && rule.Prefers(u.ledger.nodes[n].Labels) }
	return !rule.HasLeaders() || preferred(u.home) || !slices.ContainsFunc(nodes, preferred)
}

// project computes the final levels.
func (u *usage) project(q *moveQueue) {
	u.final, u.finalLeaders = slices.Clone(u.other), resize(u.finalLeaders, len(q.goals))
	for _, queued := range [...]bool{false, true} { // moving ranges find their leaders once the others are counted
		for i := range int32(len(q.goals)) {
			if (q.goals[i] != nil) != queued {
				continue
			}
			var buf [8]int32
			nodes := q.finalNodes(i, buf[:0])
			if u.finalLeaders[i] = u.leaderOf(i); queued {
				u.finalLeaders[i] = u.leaderOn(i, nodes)
			}
			u.count(i, nodes, u.finalLeaders[i], 1)
		}
	}
}

// leaderOn returns the node that would lead range i after a move to the given nodes.
func (u *usage) leaderOn(i int32, nodes []int32) int32 {
	r, best, least := &u.survey.ranges[i], int32(-1), 0.0
	if u.colocated(i, nodes) && !(u.ledger.set.spreadsUnderLoad() && u.final[u.home]+r.leaderWork()*u.scale[u.home] >= strainedFrom) {
		return u.home
	}
	rule := u.ledger.set.Rules.Of(r.Desc)
	for _, n := range nodes {
		a := &u.ledger.nodes[n]
		// Each unmet preference outweighs any difference in load.
		outsideZone := u.ledger.set.confined() && !a.preferred
		unmet := 8*b2i(!a.MayLead()) + 4*b2i(!rule.Prefers(a.Labels)) + 2*b2i(outsideZone) + b2i(u.ledger.isReserved(n))
		if level := 1e6*float64(unmet) + u.final[n] + r.leaderWork()*u.scale[n]; best < 0 || level < least {
			best, least = n, level
		}
	}
	return best
}

// count adds the work of range i to the final levels of its nodes. With sign -1 it removes it.
func (u *usage) count(i int32, nodes []int32, leader int32, sign float64) {
	for _, n := range nodes {
		u.final[n] += sign * u.workOn(i, n, leader) * u.scale[n]
	}
}

// workOn returns the work of the replica of range i on a node.
func (u *usage) workOn(i, n, leader int32) float64 {
	if n == leader {
		return u.survey.ranges[i].leaderWork()
	}
	return u.survey.ranges[i].followerWork()
}

// spreadsUnderLoad reports whether the Chooser spreads the leaders if they saturate the sequencer's node.
func (s *Settings) spreadsUnderLoad() bool { return s.Automatic && !s.Paused[Leaders] }

// home returns the node on which leaders are colocated, or -1.
func (l *ledger) home() int32 {
	if at, ok := l.index[l.set.Home]; ok && l.set.LeaderPolicy == LeadersGathered && l.nodes[at].State == Up && l.nodes[at].Live {
		return at
	}
	return -1
}
