package balancer

import (
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// finish continues incomplete moves. A learner that is caught up becomes a voter. It replaces a voter that
// has to leave, or the one that its move was planned for. If it is no longer needed, it is removed.
func (p *Planner) finish() {
	p.setKeys(p.fill)
	p.eachUnsettled(func(g *group) {
		if len(g.learners) == 0 {
			return
		}
		var ready []int32
		for _, l := range g.learners {
			a := &p.nodes[l]
			if a.condition == lost || a.condition == leaving || a.condition == away && a.Silent >= p.set.RepairAfter/5 {
				p.remove(g, l, "its node "+a.title()+" failed or is decommissioning, and it is not a voter yet")
				return
			}
			if a.condition == away && len(g.stay) < g.target && g.pool.find(slices.Concat(g.stay, g.learners)).exists() {
				p.remove(g, l, "its node "+a.title()+" is unreachable, and the range needs a voter now")
				return
			}
			if p.caughtUp(g.r, l) {
				ready = append(ready, l)
			}
		}
		if len(ready) == 0 {
			for _, l := range g.learners {
				p.plan.Arriving = append(p.plan.Arriving, Arrival{g.r.Desc.ID, p.nodes[l].ID})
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
		out := g.first(g.lost)
		p.promote(g, l, out, "replaces the replica on "+p.nodes[out].title()+", which is lost")
	case short && len(g.leave) > 0:
		out := g.first(g.leave)
		p.promote(g, l, out, "replaces the replica on "+p.nodes[out].title()+", which is decommissioning")
	case short && len(ready) == 1 && p.growsByTwo(g):
		p.refuse(g.i, l, "waiting for a second new replica, to avoid an even number of voters")
	case short:
		p.promote(g, l, -1, p.tooFew(g))
	case len(g.lost)+len(g.leave) > 0:
		// These voters go first, without successors, because there are enough voters.
	case len(g.voters) > g.target:
		p.remove(g, l, "the range has enough voters")
	case g.silent >= 0:
		p.refuse(g.i, g.silent, "the move is waiting for an unreachable voter")
	default:
		p.finishMove(g, l)
	}
}

// growsByTwo reports whether a range's next voter has to wait for a second one. An even number of voters
// tolerates no more failures than the odd number below it, and has one more node that can fail. So it is
// skipped, unless it is the target, or the declared members imply it.
func (p *Planner) growsByTwo(g *group) bool {
	voters := len(g.voters)
	return len(g.stay) == voters && voters%2 == 1 && voters+1 < g.target && voters >= p.factor.declared
}

// finishMove replaces the voter whose removal helps most by the learner. If the move no longer helps, it
// removes the learner. This happens, for example, when the node comes back whose replica it was to replace.
func (p *Planner) finishMove(g *group, l int32) {
	out := p.outgoing(g, l)
	if slices.Contains(g.learners, out) {
		p.remove(g, out, "removing it improves the range's placement")
		return
	}
	p.promote(g, l, out, "moving from "+p.nodes[out].title())
}

// outgoing returns the replica that leaves a range with a learner, or with a surplus voter if learner is -1.
func (p *Planner) outgoing(g *group, learner int32) int32 {
	if g.goal != nil {
		return p.departing(g, learner)
	}
	return p.survey.outgoing[g.i]
}

// foresee finds the replicas that will be removed and counts them as gone. Otherwise the balance would plan
// the same moves again.
//
// It replays the moves one by one, as if none had begun. Otherwise a node that gets many replicas would look
// too full for the first of them.
func (p *Planner) foresee() {
	surplus := func(do func(g *group)) {
		for _, i := range p.survey.unsettled {
			g := p.groupOf(i)
			if g.goal == nil && len(g.lost)+len(g.leave) == 0 && len(g.voters) >= g.target &&
				len(g.voters)+len(g.learners) > g.target {
				do(g)
			}
		}
	}
	surplus(func(g *group) {
		for _, l := range g.learners {
			p.rehold(g.i, l, -1)
		}
	})
	surplus(func(g *group) {
		for _, l := range g.learners {
			p.rehold(g.i, l, 1)
		}
		var out int32
		if len(g.voters) > g.target {
			out = p.surplus(g)
		} else {
			out = p.successor(g.i, g.voters, g.learners[0])
		}
		p.survey.outgoing[g.i] = out
		p.rehold(g.i, out, -1)
	})
}

// successor returns the voter of range i that a learner should replace. It returns the learner itself if
// there is none.
func (p *Planner) successor(i int32, voters []int32, learner int32) int32 {
	r, o := &p.ranges[i], p.survey.pools[i]
	// A learner that joins the left neighbour's nodes replaces a voter that is not on them.
	leavers, joins := voters, false
	if outsiders := p.outsiders(i, voters); len(outsiders) > 0 && len(p.outsiders(i, []int32{learner})) == 0 {
		leavers, joins = outsiders, true
	}
	now := o.cost(voters)
	out, least, most := int32(-1), now, 0.0
	for _, v := range leavers {
		if r.Desc.ID == ids.PlacementRange && v == p.survey.leaders[i] && !o.bars(v) {
			continue // the sequencer does not move only for balance
		}
		cost, relief := o.costInstead(voters, v, learner), p.relief(r, v, measures)
		if v == p.survey.leaders[i] {
			relief -= p.inertia(r) // a leader should not move for a small gain
		}
		if cost < least || cost == least && (out < 0 || relief > most) {
			out, least, most = v, cost, relief
		}
	}
	if out < 0 || !joins && least == now && p.relief(r, out, byWrites) < p.relief(r, learner, byWrites)-p.slack(r) {
		return learner
	}
	return out
}

// relief returns how much it helps to remove a replica from a node. It is the decrease of the sum of squares
// of the nodes' levels, over the first few measures.
func (p *Planner) relief(r *Range, n int32, first int) (sum float64) {
	sizes := p.sizes(r)
	for m, size := range sizes[:first] {
		sum += size * (2*p.level(n, m) - size/p.nodes[n].share)
	}
	return sum
}

// inertia is the least difference of relief for which a leader moves.
func (p *Planner) inertia(r *Range) float64 {
	sizes := p.sizes(r)
	return (sizes[byCount] + sizes[byBytes]) * p.set.Tolerance / 2
}

// slack is how much worse a move may look at its end than at its beginning before it is undone. It is wide,
// because the data was already copied, and an undone move might begin again.
func (p *Planner) slack(r *Range) (sum float64) {
	sizes := p.sizes(r)
	for _, size := range sizes[:byWrites] {
		sum += size * 4 * (p.set.Tolerance + size)
	}
	return sum
}

// sizes returns what a replica of the range adds to a node of mean capacity, for each measure.
func (p *Planner) sizes(r *Range) [measures]float64 {
	return [measures]float64{1 / p.mean[byCount], float64(r.Bytes) / p.mean[byBytes], r.Writes / p.mean[byWrites]}
}
