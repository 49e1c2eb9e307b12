package balancer

import (
	"slices"
)

// finish continues incomplete moves. A learner that is caught up becomes a voter. It replaces a voter that
// has to leave, or the one that its move was planned for. If it is no longer needed, it is removed.
func (p *Planner) finish() {
	p.ledger.setKeys(p.ledger.fill)
	p.eachUnsettled(func(g *group) {
		if len(g.learners) == 0 {
			return
		}
		var ready []int32
		for _, l := range g.learners {
			a := &p.ledger.nodes[l]
			if a.condition == lost || a.condition == leaving || a.condition == unreachable && a.Silent >= p.set.RepairAfter/5 {
				p.remove(g, l, "its node "+a.title()+" failed or is decommissioning, and it is not a voter yet")
				return
			}
			if p.survey.excludes(g.i, l) && !p.ledger.caughtUp(g.r, l) {
				p.remove(g, l, "the range's rule excludes "+a.title()+", which has no complete copy yet")
				return
			}
			urgent := a.condition == unreachable && len(g.stay) < g.target
			if urgent && p.survey.permitted(g.i, g.pool.find(slices.Concat(g.stay, g.learners))).exists() {
				p.remove(g, l, "its node "+a.title()+" is unreachable, and the range needs a voter now")
				return
			}
			if p.ledger.caughtUp(g.r, l) {
				ready = append(ready, l)
			}
		}
		if len(ready) == 0 {
			for _, l := range g.learners {
				p.draft.plan.Arriving = append(p.draft.plan.Arriving, Arrival{g.r.Desc.ID, p.ledger.nodes[l].ID})
			}
			return
		}
		p.finishOne(g, ready)
	})
}

// finishOne decides about the first learner that is ready.
func (p *Planner) finishOne(g *group, ready []int32) {
	l := ready[0]
	short := len(g.stay) < g.target
	switch {
	case short && len(g.lost) > 0:
		out := g.firstToRemove(g.lost)
		p.promote(g, l, out, "replaces the replica on "+p.ledger.nodes[out].title()+", which is lost")
	case short && len(g.leave) > 0:
		p.replaceLeaver(g, ready)
	case short && len(ready) == 1 && p.growsByTwo(g) && p.ledger.nodes[l].short:
		p.remove(g, l, "its node is short of disk space, and it is not a voter yet")
	case short && len(ready) == 1 && p.growsByTwo(g):
		p.draft.refuse(g.i, l, "waiting for a second new replica, to avoid an even number of voters")
	case short:
		p.promote(g, l, -1, p.tooFew(g))
	case len(g.lost)+len(g.leave) > 0:
		// There are enough voters, so the lost and leaving ones are removed first, without replacements.
	case len(g.voters) > g.target:
		p.remove(g, l, "the range has enough voters")
	case g.unreachable >= 0:
		p.draft.refuse(g.i, g.unreachable, "the move is waiting for an unreachable voter")
	default:
		p.finishMove(g, l)
	}
}

// replaceLeaver promotes a learner in place of the leaving voter whose failure domain it shares. So a decommission of
// several nodes costs no spread, even if it is blocked halfway.
func (p *Planner) replaceLeaver(g *group, ready []int32) {
	replace := func(l, out int32) {
		p.promote(g, l, out, "replaces the replica on "+p.ledger.nodes[out].title()+", which is decommissioning")
	}
	for _, l := range ready {
		out := g.firstToRemove(g.leave)
		for _, v := range g.leave {
			if t := &p.ledger.places; t.cost(append(g.others(v), l)) < t.cost(append(g.others(out), l)) {
				out = v
			}
		}
		if out != g.leader || len(g.stay) > 0 || len(g.voters) == 1 { // a leader needs a successor that stays
			replace(l, out)
			return
		}
	}
	if len(ready) < g.target {
		p.draft.refuse(g.i, ready[0], "waiting for another new replica, which can take over from the leader")
		return
	}
	replace(ready[0], g.firstToRemove(g.leave))
}

// growsByTwo reports whether a range's next voter has to wait for a second one. An even number of voters
// tolerates no more failures than the odd number below it, and has one more node that can fail. So it is
// skipped, unless it is the target, the declared members imply it, or a strict rule leaves no node for the second one.
func (p *Planner) growsByTwo(g *group) bool {
	voters := len(g.voters)
	if p.survey.marks[g.i]&strict != 0 && g.pool.usable+g.pool.misplaced(g.voters) < voters+2 {
		return false // a learner that waited forever would block the range's other changes
	}
	return len(g.stay) == voters && voters%2 == 1 && voters+1 < g.target && voters >= p.pools.factor.declared
}

// finishMove promotes the learner in place of the voter whose removal helps most. If the move no longer helps, for
// example because the node that it was to replace has returned, it removes the learner.
func (p *Planner) finishMove(g *group, l int32) {
	out := p.queue.leaver(g, l)
	if slices.Contains(g.learners, out) {
		p.remove(g, out, "removing it improves the range's placement")
		return
	}
	p.promote(g, l, out, "moving from "+p.ledger.nodes[out].title())
}
