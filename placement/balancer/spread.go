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
	best, least, tooFull := spot{key: keyNone}, now, int32(-1)
	for _, v := range g.voters {
		others := g.others(v)
		if s := p.survey.permitted(g.i, g.pool.find(others)); s.exists() && g.pool.cost(others)+s.cost < now && !p.survey.fits(g.i, s.node) {
			tooFull = s.node
		}
		if s := p.survey.findSpace(g.i, others); s.exists() && !slices.Contains(g.voters, s.node) {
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
	case !best.exists() && tooFull >= 0:
		p.draft.refuseSpace(g.i, tooFull)
	case !best.exists() || out == best.node:
		p.draft.refuse(g.i, -1, "its replicas could be spread better, but no single move improves that")
	case !p.survey.fitsNow(g.i, best.node):
		p.draft.refuseSpace(g.i, best.node)
	case !best.free() || !p.ledger.slotsLeft() || !p.survey.canSend(g.i):
		p.draft.waits++
		p.survey.marks[g.i] |= keptSmall // it may have been halved to fit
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
