package balancer

import "slices"

// spread moves replicas that share a location, such as a zone, while another one has no replica of their
// range. It also moves replicas off the nodes that their rule does not allow.
func (p *Planner) spread() {
	p.ledger.setKeys(p.ledger.fill)
	for _, i := range p.survey.scattered {
		if p.draft.full() {
			p.draft.plan.Unlisted++
			continue
		}
		if p.survey.marks[i]&(hasStep|busy|leaderless) == 0 && p.queue.goals[i] == nil {
			p.spreadOne(p.queue.groupOf(i))
		}
	}
}

func (p *Planner) spreadOne(g *group) {
	now := g.pool.cost(g.voters)
	best, least := spot{key: keyNone}, now
	for _, v := range g.voters {
		others := g.others(v)
		if s := g.pool.find(others); s.exists() && !slices.Contains(g.voters, s.node) {
			if cost := g.pool.cost(others) + s.cost; cost < least || cost == least && cost < now && s.key < best.key {
				best, least = s, cost
			}
		}
	}
	out := int32(-1)
	if best.exists() {
		out = p.survey.voterToReplace(g.i, g.voters, best.node)
	}
	switch {
	case !best.exists() || out == best.node:
		p.draft.refuse(g.i, -1, "its replicas could be spread better, but no single move improves that")
	case !p.survey.fitsNow(g.i, best.node):
		p.draft.refuse(g.i, best.node, "its placement could be better, but the node that would improve it has too little free space")
	case !best.free() || !p.ledger.slotsLeft() || !p.survey.canSend(g.i):
		p.draft.waits++
		p.draft.refuse(g.i, best.node, "waiting to improve spread: the nodes involved are at their snapshot limit")
	default:
		reason := "improves spread by replacing the replica on "
		if g.pool.bars(out) && !g.pool.bars(best.node) {
			reason = "the range's rule does not allow the replica on "
		}
		p.addLearner(g.i, best.node, reason+p.ledger.nodes[out].title())
		p.survey.countReplica(g.i, out, -1)
	}
}
