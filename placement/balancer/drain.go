package balancer

import "github.com/pontoon-kv/pontoon/proto/ids"

// drain moves leaders off nodes that should not have any. Unlike balanceLeaders, it also moves the placement group's
// leader, the sequencer.
func (p *Planner) drain() {
	for _, i := range p.survey.drained {
		if p.draft.full() {
			p.draft.plan.Unlisted++
			continue
		}
		if p.survey.marks[i]&(hasStep|busy) != 0 {
			continue
		}
		g := p.queue.groupOf(i)
		leader := &p.ledger.nodes[g.leader]
		to := p.transferTarget(g, Up)
		if to < 0 && !leader.evicted {
			// An operator is about to stop the leader's node, so an unfit node is better than none.
			if last := p.transferTarget(g, Draining); last >= 0 && p.ledger.nodes[last].evicted {
				to = last
			}
		}
		p.transferOrRefuse(g, to, leader.title()+" "+leader.stateText())
	}
}

// evictIfUnfit makes an unfit node lose its leaders as a draining one does.
func (a *account) evictIfUnfit() {
	if a.Unfit != "" && a.State == Up {
		drained := *a.Node
		drained.State = Draining
		a.Node, a.evicted = &drained, true
	}
}

// stateText completes a sentence about the node's state, such as "is draining".
func (a *account) stateText() string {
	switch {
	case a.Full && a.Live && (a.evicted || a.State == Up):
		return "is full"
	case a.evicted:
		return a.Unfit
	case a.State == Draining && ids.IsLearner(a.Labels): // see asLearner
		return "is a learner"
	}
	return "is " + a.State.String()
}

// decommission moves the replicas of leaving nodes to other nodes. It first adds a learner, and Planner.finish then
// replaces the old replica by it.
func (p *Planner) decommission() {
	p.ledger.setKeys(p.ledger.fill)
	p.eachUnsettled(func(g *group) {
		if len(g.leave) == 0 {
			return
		}
		out := g.firstToRemove(g.leave)
		switch {
		case len(g.stay) >= g.target:
			p.remove(g, out, p.ledger.nodes[out].title()+" is decommissioning, and the range has enough voters")
		case len(g.stay)+len(g.learners) < g.target:
			p.grow(g, p.ledger.nodes[out].title()+" is decommissioning")
		}
	})
}
