package balancer

import (
	"fmt"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// repair gives ranges the right number of voters. It replaces lost voters, adds missing ones and removes
// surplus ones.
func (p *Planner) repair() {
	p.reportStuck()
	p.dropFailed()
	p.ledger.setKeys(p.ledger.fill)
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

// dropFailed removes stopped replicas at once, and missing ones after Settings.RepairAfter. The range then lacks a
// replica, and gets a new one. Removing first costs no fault tolerance, and lets the same node take the replacement.
func (p *Planner) dropFailed() {
	for _, i := range p.survey.unsettled {
		for _, f := range p.ranges[i].Failed {
			if p.draft.full() || p.survey.marks[i]&(hasStep|busy) != 0 {
				break
			}
			g, out := p.queue.groupOf(i), p.ledger.node(f.Node)
			reason := "the replica on " + p.ledger.nodes[out].title() + " is missing"
			if f.LacksBytes > 0 {
				reason = "the replica on " + p.ledger.nodes[out].title() + " has no space for its snapshot"
			} else if f.Stopped {
				reason = "the replica on " + p.ledger.nodes[out].title() + " has stopped"
			}
			switch {
			case g.live < quorum(len(g.voters)): // a recovery may need its data
			case !f.Stopped && f.LacksBytes > 0:
				p.draft.refuse(i, out, "the replica cannot catch up: waiting for disk space")
			case !f.Stopped && f.For < p.set.RepairAfter:
				p.draft.refuse(i, out, "the replica is missing: waiting for its snapshot")
			case g.leader < 0:
				// Sleeping followers do not notice that their leader has stopped. The step wakes them, and the
				// new leader checks it.
				p.draft.step(i, Step{Kind: RemoveReplica, Remove: f.Node, Reason: reason})
			default:
				p.remove(g, out, reason)
			}
		}
	}
}

func (p *Planner) missing(g *group) string {
	if len(g.lost) > 0 {
		return "the replica on " + p.ledger.nodes[g.lost[0]].title() + " is lost"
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

// dropLost removes a lost voter without replacing it. If no node could take a replacement, the voter stays, because its
// node may come back. It is removed all the same if the range then survives more failures.
func (p *Planner) dropLost(g *group) {
	out := g.firstToRemove(g.lost)
	survives, would := g.live-quorum(len(g.voters)), (g.target-1)/2
	if p.ledger.nodes[out].removed || !p.ledger.limited(g.pool) || would > survives {
		p.remove(g, out, "the replica is lost, and the range has enough voters")
		return
	}
	p.draft.refuse(g.i, out, "the replica is lost and no other node can host it: keeping it in case the node returns")
}

// dropSurplus removes a surplus voter.
func (p *Planner) dropSurplus(g *group) {
	if g.unreachable >= 0 {
		p.draft.refuse(g.i, g.unreachable, "keeping a surplus voter while another voter is unreachable")
		return
	}
	if g.pool.keepSurplus != "" {
		p.draft.refuse(g.i, -1, "keeping a surplus voter because "+g.pool.keepSurplus)
		return
	}
	p.remove(g, p.queue.leaver(g, -1), "the range has more voters than it needs")
}

// reportStuck lists the ranges without a quorum, for which no step can help. They come first in survey.unsettled.
func (p *Planner) reportStuck() {
	for _, i := range p.survey.bySpareVoters[0] {
		p.draft.refuse(i, -1, "quorum lost: too few voters are live")
	}
}
