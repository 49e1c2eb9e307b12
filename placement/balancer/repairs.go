package balancer

import (
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Repairs counts the ranges that tolerate fewer failures than they should, because voters are lost, have failed or have
// yet to be added. Their repair is either active (running or queued) or blocked. Moves and decommissions do not count,
// because the old voter works until it is replaced. Neither do unreachable voters before Settings.RepairAfter.
func Repairs(c *Cluster) (active, blocked int) {
	var p Planner
	p.prepare(c)
	p.ledger.setKeys(p.ledger.fill)
	for i := range p.ranges {
		g := p.survey.classify(int32(i))
		works := func(id ids.NodeID) bool {
			return p.ledger.nodes[p.ledger.node(id)].condition != lost && !g.r.Failed.On(id)
		}
		switch spare, _ := Spare(g.r.Desc, works); {
		case spare >= g.target-quorum(g.target):
		case canRepair(&p, g):
			active++
		default:
			blocked++
		}
	}
	return active, blocked
}

// canRepair reports whether the repair of a range can proceed without an operator.
func canRepair(p *Planner, g *group) bool {
	if g.live < quorum(len(g.voters)) || p.set.Paused[Finish] {
		return false
	}
	if slices.ContainsFunc(g.r.Desc.Replicas, func(r ids.ReplicaDesc) bool { return r.Leaving }) {
		return true // it only has to leave its joint configuration
	}
	needed := 1 + b2i(p.growsByTwo(g))
	for _, l := range g.learners {
		a := &p.ledger.nodes[l]
		needed -= b2i(a.condition == healthy && (!a.Full || p.ledger.caughtUp(g.r, l)))
	}
	if needed > 0 && p.set.Paused[Repair] {
		return false
	}
	if len(g.r.Failed) > 0 || len(g.stay) >= g.target {
		return true // a voter is removed next
	}
	for taken := slices.Concat(g.stay, g.learners); needed > 0; needed-- {
		to := p.survey.findSpace(g.i, taken)
		if !to.exists() {
			return false
		}
		taken = append(taken, to.node)
	}
	return true
}
