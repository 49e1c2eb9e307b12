package balancer

import "slices"

// placeLinked queues the moves of the linked ranges that are kept together (linked.go), which no layout places.
func (p *Planner) placeLinked() {
	for at := range p.survey.linked {
		if k := &p.survey.linked[at]; p.survey.dueToMerge(k) {
			p.gather(k)
		}
	}
	for i, f := range p.survey.marks {
		if f&linked != 0 {
			p.countLinked(int32(i), 1)
		}
	}
	for at := range p.survey.linked {
		if k := &p.survey.linked[at]; k.single() {
			p.spreadLinked(k)
		}
	}
}

// countLinked adds linked range i to the linkedBytes of the nodes on which it will be, or removes it if sign is -1.
func (p *Planner) countLinked(i int32, sign float64) {
	for _, n := range p.queue.finalNodes(i, nil) {
		p.ledger.nodes[n].linkedBytes += sign * p.ranges[i].settledBytes()
	}
}

// dueToMerge reports whether the ranges of a link should move and merge now.
func (s *survey) dueToMerge(k *linkedSpan) bool {
	if k.single() || k.apart != "" {
		return false
	}
	unmeasured := func(r Range) bool { return r.Unmeasured }
	return s.untilMerge(k) == 0 && !slices.ContainsFunc(s.ranges[k.from:k.to], unmeasured)
}

// gather queues the moves of a link's ranges to its home. It queues none unless all of them can move and merge.
func (p *Planner) gather(k *linkedSpan) {
	learnerMember := func(a account) bool { return a.isLearner }
	if p.ledger.partitioned || slices.ContainsFunc(p.ledger.nodes, learnerMember) { // its replicas prevent merges
		return
	}
	var strays []int32
	for i := k.from; i < k.to; i++ {
		if p.survey.marks[i]&(misreplicated|leaderless|cramped) != 0 || p.queue.freesSpace(i) || !p.queue.admits(i, k.home, false) {
			return
		}
		if !slices.Equal(p.queue.finalNodes(i, nil), k.home) {
			strays = append(strays, i)
		}
	}
	move := p.ledger.newGoal(Move{Scheduler: MergeRanges, Reason: "brings linked keys together", linked: true}, k.home)
	for _, i := range strays {
		p.queue.setGoal(i, move)
	}
}

// mergeLinked plans the merges of linked neighbors that have reached their home.
func (p *Planner) mergeLinked() {
	s := &p.survey
	for at := range s.linked {
		k := &s.linked[at]
		due := s.dueToMerge(k)
		for i := k.from + 1; i < k.to && k.apart == "" && !p.draft.full(); i++ {
			// The boundaries of an import would not wait without the link either.
			needless := p.ranges[i].Inherited && s.staysSmall(i)
			if !due && !needless {
				continue
			}
			if p.isAtHome(k, i-1) && p.isAtHome(k, i) {
				p.planMerge(i, "Txns link the keys of both ranges")
			}
		}
	}
}

// isAtHome reports whether range i is on the home of its link, and free to merge.
func (p *Planner) isAtHome(k *linkedSpan, i int32) bool {
	const changing = hasStep | busy | leaderless | learning | misreplicated | keptSmall
	s := &p.survey
	moving := p.queue.goals[i] != nil || s.hasLearner(i)
	settled := s.marks[i]&changing == 0 && !moving && !p.ranges[i].Unmeasured
	return settled && slices.Equal(s.nodesOf(i, nil), k.home)
}

// linkedGain is the least factor by which a move of a whole linked range must lower the higher level of its two nodes.
const linkedGain = 1.25

// spreadLinked moves a linked range away from the others on its nodes, if emptier nodes can take it whole. Otherwise a cluster
// with many linked tenants would never use new nodes. Each move lowers the higher level of two nodes, so the moves end.
func (p *Planner) spreadLinked(k *linkedSpan) {
	s, i := &p.survey, k.from
	const unsettled = busy | learning | misreplicated | leaderless | fresh
	r := &p.ranges[i]
	changing := s.marks[i]&unsettled != 0 || p.queue.goals[i] != nil
	if changing || r.Pinned || r.Unmeasured {
		return
	}
	balancingPaused := p.set.Paused[Replicas] || p.ledger.away
	if balancingPaused || !s.pools[i].hasChoice() {
		return
	}
	size := r.settledBytes()
	level := func(n int32, added float64) float64 {
		return (p.ledger.nodes[n].linkedBytes + added) / p.ledger.nodes[n].share
	}
	nodes := s.nodesOf(i, nil)
	for at, from := range nodes {
		rest := p.ledger.nodes[from].linkedBytes - size
		hot := p.hotFor(from, p.usage.patience(from))
		if crowded := rest >= float64(p.set.SplitBytes) || hot && rest >= 1; !crowded {
			continue
		}
		others := slices.Delete(slices.Clone(nodes), at, at+1)
		to := s.pools[i].findBy(p.ledger.known, others, func(n int32) float64 {
			if linkedGain*level(n, size) > level(from, 0) || p.ledger.nodes[n].ineligible != "" || !s.mayHold(k, n) {
				return keyNone
			}
			return level(n, size)
		})
		if to.exists() && p.queue.admits(i, replaced(nodes, from, to.node), false) {
			nodes[at] = to.node
		}
	}
	slices.Sort(nodes)
	if slices.Equal(nodes, s.nodesOf(i, nil)) {
		return
	}
	p.countLinked(i, -1)
	p.queue.setGoal(i, p.ledger.newGoal(Move{Scheduler: Replicas, Reason: "spreads whole linked ranges", optional: true, linked: true}, nodes))
	p.countLinked(i, 1)
}
