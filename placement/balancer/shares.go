package balancer

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/placement/internal/trend"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// A node's share of the replicas follows its disk. If it stays hot under ordinary ranges, because it has few CPUs, a large
// disk or other work, its share is limited. The copyset layout then moves replicas off it.

const (
	// limitGainMin is the utilization that a limit must take off a node. Less is not worth a good part of its data.
	limitGainMin = 0.1
	// keepMin is the least part of its replicas that a node keeps in one step, because the prediction may be wrong.
	keepMin = 0.25
	// limitFreeMin is the share of their disks that must stay free on the nodes that take over.
	limitFreeMin = 0.25
	// limitLasts is how long a limit outlasts its need. Load tends to repeat weekly.
	limitLasts = 8 * 24 * time.Hour
)

// limitShares limits the shares of the hot nodes that this relieves, and reports whether there are any. It takes effect
// in the next plan.
func (p *Planner) limitShares(stuck []int32) bool {
	lasted := func(n int32) bool { return p.hotFor(n, seconds(hotSeconds)) }
	if p.c.HotSince == nil || p.set.Paused[Replicas] || p.ledger.partitioned || !slices.ContainsFunc(stuck, lasted) {
		return false
	}
	u, keep, ordinary := &p.usage, map[int32]float64{}, p.ordinaryLevels()
	for _, n := range stuck {
		if u.other[n]+ordinary[n] < hotFrom {
			continue // a few busy ranges are the cause, and moving the others would not help
		}
		if shed := min(u.final[n]-u.mean, (1-keepMin)*ordinary[n]); shed >= limitGainMin {
			keep[n] = 1 - shed/ordinary[n]
		}
	}
	growth := p.ledger.growthOfOthers(keep)
	if len(keep) == 0 || growth == 0 {
		return false
	}
	if u.trends.Limits == nil {
		u.trends.Limits = trend.Limits{}
	}
	for n, part := range keep {
		a := &p.ledger.nodes[n]
		factor := max(u.trends.Limits.Factor(a.ID)*part/growth, trend.FactorMin)
		u.trends.Limits[a.ID] = trend.Limit{Factor: factor, CPUs: a.CPUs, NeededAt: p.c.Now}
		p.draft.plan.HotSince[a.ID] = p.c.Now
	}
	return true
}

// ordinaryLevels returns the part of each node's final level that a smaller share would reduce: that of the ranges which
// may move and do not stand out by their load.
func (p *Planner) ordinaryLevels() []float64 {
	u, levels := &p.usage, make([]float64, len(p.ledger.nodes))
	average := p.ledger.totalLoad / float64(len(p.ranges))
	for _, o := range p.pools.all {
		for _, i := range o.ranges {
			if o.pairs == nil || p.ranges[i].leaderWork() >= clearlyMore*average {
				continue
			}
			var buf [8]int32
			for _, n := range p.queue.finalNodes(i, buf[:0]) {
				if o.placed[n] < len(o.ranges) || o.quota[n] < float64(len(o.ranges))-0.5 || !p.ledger.aloneInDomain(o, n) {
					levels[n] += u.workOn(i, n, u.finalLeaders[i]) * u.scale[n]
				}
			}
		}
	}
	return levels
}

// aloneInDomain reports whether no other node could replace n in a copyset of the pool without reducing its spread.
func (l *ledger) aloneInDomain(o *pool, n int32) bool {
	for _, set := range o.sets {
		for other := range int32(len(l.nodes)) {
			if slices.Contains(set, n) && !slices.Contains(set, other) && l.nodes[other].ineligible == "" &&
				o.costInstead(set, n, other) <= o.cost(set) {
				return false
			}
		}
	}
	return true
}

// growthOfOthers returns by what factor the data of the other nodes grows if some keep only a part of theirs. It returns 0
// if that would leave too little space on one of them.
func (l *ledger) growthOfOthers(keep map[int32]float64) float64 {
	var shed, others float64
	for n := range int32(len(l.nodes)) {
		if part, limited := keep[n]; limited {
			shed += (1 - part) * l.nodes[n].quota
		} else if l.nodes[n].ineligible == "" {
			others += l.nodes[n].quota
		}
	}
	if others == 0 {
		return 0
	}
	for n := range int32(len(l.nodes)) {
		a := &l.nodes[n]
		if _, limited := keep[n]; !limited && a.ineligible == "" && a.CapacityBytes > 0 &&
			a.freeBeyond(max(limitFreeMin, l.set.FreeMin)) < shed/others*a.held[byBytes] {
			return 0
		}
	}
	return 1 + shed/others
}

// reviewLimits ends the limits that are no longer needed.
func (u *usage) reviewLimits() {
	l, limits, now := u.ledger, u.trends.Limits, u.trends.At
	maps.DeleteFunc(limits, func(id ids.NodeID, limit trend.Limit) bool {
		n, known := l.index[id]
		return !known || l.nodes[n].State == Gone || l.nodes[n].CPUs > 1.1*limit.CPUs && limit.CPUs > 0
	})
	for id, limit := range limits {
		n := l.index[id]
		if full := u.other[n] + (u.present[n]-u.other[n])/limit.Factor; full >= strainedFrom || limit.NeededAt == trend.Never {
			limit.NeededAt = now
		}
		if limits[id] = limit; now-limit.NeededAt >= limitLasts {
			delete(limits, id)
		}
	}
}

// describeLimit returns the line of ExplainNode about a node's limit, if it has one.
func (u *usage) describeLimit(n int32) []string {
	limit, ok := u.trends.Limits[u.ledger.nodes[n].ID]
	if !ok {
		return nil
	}
	return []string{fmt.Sprintf("its share is limited, as if its disk had %s of its size, because it could not serve more; "+
		"the limit ends when the node gets more CPUs, or has not needed it for %.0f days", percent(limit.Factor), limitLasts.Hours()/24)}
}
