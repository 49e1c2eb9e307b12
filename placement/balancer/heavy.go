package balancer

import (
	"cmp"
	"slices"
)

// With about one busy range per node, no single transfer may help: the node that leads two shares no range with the one
// that leads none. So heavy ranges move in chains, like the augmenting paths of a matching. Every node of a chain ends up
// well below where the first began, so no chain undoes another.

// heavy reports whether a range is so much of a node's share that its leader is placed by load alone.
func (l *ledger) heavy(r *Range) bool { return r.load() >= l.ledLoadMean/3 }

// hop is a transfer of range i.
type hop struct {
	i, to    int32
	previous *hop
}

// spreadHeavy plans chains of transfers, from the most loaded nodes first, until the scheduler has limit steps.
func (p *Planner) spreadHeavy(limit int) {
	led, sources := map[int32][]int32{}, []int32(nil)
	for i := range p.ranges {
		r, from := &p.ranges[i], p.survey.leaders[i]
		if p.ledger.heavy(r) && p.mayTransfer(int32(i)) && p.c.Now-r.LeaderSince >= leaderStay && !p.set.Rules.Of(r.Desc).HasLeaders() {
			if led[from] = append(led[from], int32(i)); len(led[from]) == 1 {
				sources = append(sources, from)
			}
		}
	}
	nodes := p.ledger.nodes
	slices.SortStableFunc(sources, func(a, b int32) int { return cmp.Compare(nodes[b].ledLoad, nodes[a].ledLoad) })
	for _, from := range sources {
		for _, i := range led[from] {
			if p.draft.steps >= limit || nodes[from].ledLoad <= p.ledger.ledLoadMean {
				break
			}
			for h := p.survey.chainFrom(i, led); h != nil; h = h.previous {
				p.transfer(h.i, h.to, nodes[from].title()+" leads more load than other nodes")
			}
		}
	}
}

// chainFrom returns the last hop of a shortest chain that takes range first off its leader, or nil.
func (s *survey) chainFrom(first int32, led map[int32][]int32) *hop {
	l, source := s.ledger, s.leaders[first]
	ceiling := l.nodes[source].ledLoad - max(s.ranges[first].load()/2, 2*s.set.LeaderTolerance*l.ledLoadMean)
	visited := map[int32]bool{source: true}
	var queue []*hop
	extend := func(previous *hop, i int32) {
		for _, rep := range s.replicasOf(i) {
			n := rep.node()
			if a := &l.nodes[n]; !visited[n] && s.marks[i]&hasStep == 0 && a.MayLead() && !a.Unsettled && l.caughtUp(&s.ranges[i], n) &&
				(!s.set.confined() || a.preferred || !l.nodes[s.leaders[i]].preferred) {
				visited[n], queue = true, append(queue, &hop{i, n, previous})
			}
		}
	}
	extend(nil, first)
	slices.SortStableFunc(queue, func(a, b *hop) int { return cmp.Compare(l.nodes[a.to].ledLoad, l.nodes[b.to].ledLoad) })
	for ; len(queue) > 0; queue = queue[1:] {
		h := queue[0]
		load := l.nodes[h.to].ledLoad + s.ranges[h.i].load()
		if load < ceiling {
			return h
		}
		for _, i := range led[h.to] {
			if load-s.ranges[i].load() < ceiling {
				extend(h, i)
			}
		}
	}
	return nil
}
