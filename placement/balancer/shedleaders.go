package balancer

import (
	"cmp"
	"fmt"
	"slices"
)

// A strained node first sheds leaders, which copies nothing. With about one busy range per node, no single transfer may
// help: the node that leads two shares no range with the one that leads none. So leaders move in chains, like the
// augmenting paths of a matching. Every node of a chain ends up well below where the first began, so no chain undoes
// another.

// hop is a transfer of range i.
type hop struct {
	i, to    int32
	previous *hop
}

// shedLeaders plans transfers off strained nodes, the busiest first, until the scheduler has limit steps.
func (p *Planner) shedLeaders(limit int) {
	u := &p.usage
	var sources []int32
	for n := range int32(len(u.present)) {
		if u.strained(n) {
			sources = append(sources, n)
		}
	}
	if len(sources) == 0 {
		return
	}
	led := p.transferable()
	rest := make([][]int32, len(led))
	for _, n := range sources {
		rest[n] = p.usage.worthShedding(n, led[n])
	}
	for tried := make([]int, len(led)); len(sources) > 0 && p.draft.steps < limit; {
		from := slices.MaxFunc(sources, func(a, b int32) int { return cmp.Compare(u.present[a], u.present[b]) })
		var chain *hop
		for ; chain == nil && len(rest[from]) > 0 && u.strained(from); rest[from] = rest[from][1:] {
			if chain = p.chainFrom(rest[from][0], led, tried[from] < triesMax, u.total); chain == nil {
				chain = p.guessChain(rest[from][0], led)
			}
			tried[from]++
		}
		if chain == nil {
			sources = slices.DeleteFunc(sources, func(n int32) bool { return n == from })
		}
		p.transferAlong(chain, fmt.Sprintf("relieves %s (%s utilized)", p.ledger.nodes[from].title(), percent(u.reported[from])))
	}
}

// transferAlong plans the transfers of a chain, which may be nil.
func (p *Planner) transferAlong(last *hop, reason string) {
	for h := last; h != nil; h = h.previous {
		p.transfer(h.i, h.to, reason)
	}
}

// withoutTransfers returns those of the nodes that no transfer would relieve further. There are none while colocated
// leaders are being spread, which changes the load of many nodes.
func (p *Planner) withoutTransfers(nodes []int32) []int32 {
	if len(nodes) == 0 || p.set.Paused[Leaders] {
		return nodes
	}
	u, led := &p.usage, p.transferable()
	sheds := func(n int32) bool {
		return u.strained(n) && slices.ContainsFunc(u.worthShedding(n, led[n]), func(i int32) bool { return p.chainFrom(i, led, false, u.total) != nil })
	}
	if n, ok := p.ledger.index[p.set.Home]; ok && p.set.Automatic && u.reported[n] >= saturatedFrom && (n == u.home || sheds(n)) {
		return nil
	}
	return slices.DeleteFunc(nodes, sheds)
}

// transferable returns the ranges whose leaders may move for load, by leader and with the busiest first.
func (p *Planner) transferable() [][]int32 {
	led := make([][]int32, len(p.ledger.nodes))
	for i := range int32(len(p.ranges)) {
		var buf [8]int32
		if r := &p.ranges[i]; r.leaderWork() >= 1 && p.mayTransfer(i) && p.c.Now-r.LeaderSince >= leaderStay &&
			!p.usage.colocated(i, p.survey.nodesOf(i, buf[:0])) {
			led[p.survey.leaders[i]] = append(led[p.survey.leaders[i]], i)
		}
	}
	for n, ranges := range led {
		slices.SortStableFunc(ranges, func(a, b int32) int { return cmp.Compare(p.usage.lead(b, int32(n)), p.usage.lead(a, int32(n))) })
	}
	return led
}

// worthShedding returns a node's sorted ranges without the quietest ones, which even together would not relieve it.
func (u *usage) worthShedding(n int32, ranges []int32) []int32 {
	for sum := 0.0; len(ranges) > 0; ranges = ranges[:len(ranges)-1] {
		if sum += u.lead(ranges[len(ranges)-1], n); sum >= hotSizeMin {
			break
		}
	}
	return ranges
}

// A gauge returns the level by which a node is compared with others, and what the leadership of range i adds to it.
type gauge func(i, n int32) (level, added float64)

func (u *usage) total(i, n int32) (level, added float64) { return u.present[n], u.lead(i, n) }

func (u *usage) asLeader(i, n int32) (level, added float64) {
	return u.other[n] + u.ledger.nodes[n].ledLoad*u.scale[n], u.survey.ranges[i].load() * u.scale[n]
}

// guessChain is like chainFrom, but compares only what nodes lead. An overloaded node reports just the load that it serves,
// so its total may hide how much a transfer would help. If the guess is wrong, the totals reverse it, and it is not
// repeated for a day.
func (p *Planner) guessChain(first int32, led [][]int32) *hop {
	r, source := &p.ranges[first], p.survey.leaders[first]
	if p.ledger.nodes[source].utilization() < overloadedFrom || !p.ledger.heavy(r) || r.trend != nil && p.c.Now-r.trend.TriedAt < p.set.day() {
		return nil
	}
	chain := p.chainFrom(first, led, true, p.usage.asLeader)
	if chain != nil && r.trend != nil {
		r.trend.TriedAt = p.c.Now
	}
	return chain
}

// chainFrom returns the last hop of a shortest chain that takes range first off its leader, or nil. Unless long is set,
// it tries only single transfers.
func (p *Planner) chainFrom(first int32, led [][]int32, long bool, measure gauge) *hop {
	source := p.survey.leaders[first]
	level, shed := measure(first, source)
	ceiling := level - max(shed/2, p.set.LeaderTolerance*p.usage.mean)
	// A smaller gain will do if requests are already queuing, or if the alternative is a copy. But it must saturate no node.
	if p.usage.reported[source] >= saturatedFrom || p.hotFor(source, p.usage.patience(source)) {
		ceiling = max(ceiling, min(level-p.set.LeaderTolerance*p.usage.mean/2, saturatedFrom))
	}
	return p.chainBelow(ceiling, first, led, long, measure)
}

// chainBelow is like chainFrom, for a given level below which all nodes of the chain must end up.
func (p *Planner) chainBelow(ceiling float64, first int32, led [][]int32, long bool, measure gauge) *hop {
	source := p.survey.leaders[first]
	after := func(h *hop) float64 {
		level, added := measure(h.i, h.to)
		return level + added
	}
	visited := map[int32]bool{source: true}
	var queue []*hop
	extend := func(previous *hop, i int32) {
		for _, rep := range p.survey.replicasOf(i) {
			n := rep.node()
			if visited[n] || p.survey.marks[i]&hasStep != 0 {
				continue
			}
			if !p.leadsAsWell(i, n) || p.usage.protects(n, i, source) {
				continue
			}
			visited[n] = true
			queue = append(queue, &hop{i, n, previous})
		}
	}
	extend(nil, first)
	slices.SortStableFunc(queue, func(a, b *hop) int { return cmp.Compare(after(a), after(b)) })
	for ; len(queue) > 0; queue = queue[1:] {
		h := queue[0]
		if after(h) < ceiling {
			return h
		}
		for _, i := range led[h.to] {
			if _, shed := measure(i, h.to); !long || after(h)-shed >= ceiling {
				break
			}
			extend(h, i)
		}
	}
	return nil
}
