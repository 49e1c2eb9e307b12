package balancer

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/placement/balancer/trend"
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

// cut is a planned reduction of a node's share.
type cut struct {
	node int32
	// keep is the part of its replicas that the node keeps, and heirs are the nodes that can take the others.
	keep  float64
	heirs []int32
}

// limitShares limits the shares of the hot nodes that this relieves, and reports whether there are any. It takes effect
// in the next plan. While a node is away, the others are busier than they will be.
func (p *Planner) limitShares(stuck []int32) bool {
	away := func(a account) bool {
		return a.condition == unreachable || a.member() && a.State == Draining && !a.evicted
	}
	if p.c.HotSince == nil || p.set.Paused[Replicas] || slices.ContainsFunc(p.ledger.nodes, away) ||
		!slices.ContainsFunc(stuck, func(n int32) bool { return p.hotFor(n, seconds(hotSeconds)) }) {
		return false
	}
	// Nodes that became hot at about the same time are limited together, or the first would shed to the others.
	cuts := p.cutsFor(slices.DeleteFunc(slices.Clone(stuck), func(n int32) bool { return !p.hotFor(n, seconds(hotSeconds)/2) }))
	growth, limited := p.ledger.growthOfHeirs(cuts), false
	for _, c := range cuts {
		if slices.ContainsFunc(c.heirs, func(n int32) bool { return !p.ledger.mayGrow(n, growth[n]) }) {
			continue
		}
		a, trends := &p.ledger.nodes[c.node], p.usage.trends
		// Shares are relative, so the factor must also make up for the growth of the heirs.
		factor := max(trends.Limits.Factor(a.ID)*c.keep/(1+growth[c.heirs[0]]), trend.FactorMin)
		trends.SetLimit(a.ID, factor, a.CPUs)
		p.draft.plan.HotSince[a.ID], limited = p.c.Now, true
		p.draft.refuse(-1, c.node, "waiting for the next plan, which reduces its share of the replicas")
	}
	return limited
}

// cutsFor returns the cuts that would relieve some of the given nodes.
func (p *Planner) cutsFor(nodes []int32) (cuts []cut) {
	u, ordinary := &p.usage, make([]map[*pool]float64, len(p.ledger.nodes))
	for _, n := range nodes {
		ordinary[n] = map[*pool]float64{}
	}
	// A smaller share does not take away the few ranges that stand out, but only their quiet neighbors.
	average := p.ledger.totalLoad / float64(len(p.ranges)) / p.ledger.meanWeight
	for _, o := range p.pools.all {
		for _, i := range o.ranges {
			var buf [8]int32
			for _, n := range p.queue.finalNodes(i, buf[:0]) {
				if ordinary[n] != nil && p.ranges[i].leaderWork() < clearlyMore*average*float64(p.ledger.weightOf(&p.ranges[i])) {
					ordinary[n][o] += u.workOn(i, n, u.finalLeaders[i]) * u.scale[n]
				}
			}
		}
	}
	for _, n := range nodes {
		c, movable := cut{node: n}, 0.0
		for _, o := range p.pools.all {
			if heirs := p.heirsOf(o, n); len(heirs) > 0 {
				c.heirs, movable = append(c.heirs, heirs...), movable+ordinary[n][o]
			}
		}
		shed := min(u.final[n]-u.mean, (1-keepMin)*movable)
		if u.other[n]+movable >= hotFrom && shed >= limitGainMin && u.trends.Limits.Factor(p.ledger.nodes[n].ID) > trend.FactorMin {
			c.keep, c.heirs = 1-shed/movable, slices.Compact(slices.Sorted(slices.Values(c.heirs)))
			cuts = append(cuts, c)
		}
	}
	return cuts
}

// heirsOf returns the nodes with room that could replace node n in a copyset of the pool without reducing its spread.
// There are none if n has more than its share already, because then the layout cannot move its replicas.
func (p *Planner) heirsOf(o *pool, n int32) (heirs []int32) {
	if o.pairs == nil || float64(o.placed[n]) > o.quota[n] && p.ledger.excess(o, n, o.placed[n], 1) > 0 {
		return nil
	}
	own := slices.DeleteFunc(slices.Clone(o.sets), func(set []int32) bool { return !slices.Contains(set, n) })
	for heir := range int32(len(p.ledger.nodes)) {
		replaces := func(set []int32) bool {
			return !slices.Contains(set, heir) && o.costInstead(set, n, heir) <= o.cost(set)
		}
		hasRoom := !p.usage.staysHot(heir) && !p.ledger.isReserved(heir)
		if p.ledger.nodes[heir].ineligible == "" && hasRoom && slices.ContainsFunc(own, replaces) {
			heirs = append(heirs, heir)
		}
	}
	return heirs
}

// growthOfHeirs returns by what part of their replicas the nodes grow through some cuts.
func (l *ledger) growthOfHeirs(cuts []cut) []float64 {
	growth := make([]float64, len(l.nodes))
	for _, c := range cuts {
		quotas := 0.0
		for _, n := range c.heirs {
			quotas += l.nodes[n].quota
		}
		for _, n := range c.heirs {
			growth[n] += (1 - c.keep) * l.nodes[c.node].quota / max(quotas, 1)
		}
	}
	return growth
}

// mayGrow reports whether a node has the disk space to take over a part as much data again as it holds.
func (l *ledger) mayGrow(n int32, part float64) bool {
	a := &l.nodes[n]
	return a.CapacityBytes == 0 || a.freeBeyond(max(limitFreeMin, l.set.FreeMin)) >= part*a.held[byBytes]
}

// reviewLimits ends the limits that are no longer needed.
func (u *usage) reviewLimits() {
	l, limits, now := u.ledger, u.trends.Limits, u.trends.At
	maps.DeleteFunc(limits, func(id ids.NodeID, limit trend.Limit) bool {
		n, known := l.index[id]
		return !known || l.nodes[n].State == Gone || l.nodes[n].CPUs > 1.1*limit.CPUs && limit.CPUs > 0
	})
	var shares, unlimited float64
	for n := range l.nodes {
		if a := &l.nodes[n]; a.member() {
			shares, unlimited = shares+a.share, unlimited+a.share/limits.Factor(a.ID)
		}
	}
	for id, limit := range limits {
		n := l.index[id]
		if full := u.other[n] + (u.present[n]-u.other[n])/limit.Factor*shares/unlimited; full >= strainedFrom || limit.NeededAt == trend.Never {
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
