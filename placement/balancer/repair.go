package balancer

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// repair gives ranges the right number of voters. It replaces lost voters, adds missing ones and removes
// surplus ones.
func (p *Planner) repair() {
	p.reportStuck()
	p.setKeys(p.fill)
	p.eachUnsettled(func(g *group) {
		if len(g.stay)+len(g.leave)+len(g.learners) < g.target {
			p.grow(g, p.missing(g))
			return
		}
		switch {
		case len(g.lost) > 0 && len(g.stay) >= g.target:
			p.dropLost(g)
		case len(g.voters) > g.target && len(g.lost)+len(g.leave)+len(g.learners) == 0:
			p.dropSurplus(g)
		}
	})
}

func (p *Planner) missing(g *group) string {
	if len(g.lost) > 0 {
		return "the replica on " + p.nodes[g.lost[0]].title() + " is lost"
	}
	return p.tooFew(g)
}

// tooFew is the reason for an additional voter. The range need not have lost one: new nodes raise the target.
func (p *Planner) tooFew(g *group) string {
	what := "the range"
	if g.r.Desc.ID == ids.PlacementRange {
		what = "the placement group"
	}
	return fmt.Sprintf("%s has %d of %d voters", what, len(g.voters), g.target)
}

// dropLost removes a lost voter without a successor. If no node could have the successor, the voter stays,
// because its node may come back. It is removed all the same if the range then survives more failures.
func (p *Planner) dropLost(g *group) {
	out := g.first(g.lost)
	survives, would := g.live-quorum(len(g.voters)), (g.target-1)/2
	if p.nodes[out].removed || !p.limited(g.pool) || would > survives {
		p.remove(g, out, "the replica is lost, and the range has enough voters")
		return
	}
	p.refuse(g.i, out, "the replica is lost and no other node can host it: keeping it in case the node returns")
}

// dropSurplus removes a surplus voter.
func (p *Planner) dropSurplus(g *group) {
	if g.silent >= 0 {
		p.refuse(g.i, g.silent, "keeping a surplus voter while another voter is unreachable")
		return
	}
	if g.pool.keeps != "" {
		p.refuse(g.i, -1, "keeping a surplus voter because "+g.pool.keeps)
		return
	}
	p.remove(g, p.outgoing(g, -1), "the range has more voters than it needs")
}

// surplus returns the voter that a range with too many should lose. It is never the newest, which may have
// been added to replace the only other one.
func (p *Planner) surplus(g *group) int32 {
	if outsiders := p.outsiders(g.i, g.voters); len(outsiders) > 0 {
		return outsiders[0]
	}
	newest := slices.MaxFunc(g.r.Desc.Replicas, func(a, b ids.ReplicaDesc) int { return cmp.Compare(a.Replica, b.Replica) })
	out, least, most := int32(-1), uint64(0), 0.0
	for _, v := range g.voters {
		if p.nodes[v].ID == newest.Node {
			continue
		}
		cost, relief := g.pool.cost(g.others(v)), p.relief(g.r, v, measures)
		if out < 0 || cost < least || cost == least && (relief > most || relief == most && out == g.leader) {
			out, least, most = v, cost, relief
		}
	}
	return out
}

// reportStuck lists the ranges without a quorum, for which no step can help. They come first among the
// unsettled ones.
func (p *Planner) reportStuck() {
	for _, i := range p.survey.endangered[0] {
		p.refuse(i, -1, "quorum lost: too few voters are live")
	}
}
