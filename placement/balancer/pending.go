package balancer

import (
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Pending counts the ranges that lack the replicas that a node's membership implies, and says what the first
// of them waits for. A learner needs an up-to-date copy of every range. A voting member implies that every
// range has its full number of voters.
func Pending(c *Cluster, id ids.NodeID) (ranges int, reason string) {
	var p Planner
	p.prepare(c)
	n := p.ledger.node(id)
	lacks, scheduler := p.lacksVoters, Repair
	if p.ledger.nodes[n].isLearner {
		lacks, scheduler = p.lacksCopy, Replicas
	}
	accepting, fits := 0, true
	for i := range p.ledger.nodes {
		accepting += b2i(p.ledger.nodes[i].ineligible == "")
	}
	for i := range p.ranges {
		if !lacks(p.queue.groupOf(int32(i)), n, accepting) {
			continue
		}
		fits = fits && (p.survey.hasReplica(int32(i), n) || p.survey.fitsAfter(int32(i), n, 0))
		if ranges++; ranges == 1 {
			reason = fmt.Sprintf("range %d is being replicated", p.ranges[i].Desc.ID)
		}
	}
	a := &p.ledger.nodes[n]
	switch {
	case ranges == 0:
	case p.set.Paused[scheduler] || p.set.Paused[Finish]:
		reason = "replication is paused: run `pontoon balance resume`"
	case p.ledger.lacksSpace(a) || !fits:
		reason = "the member's disk is nearly full"
	case !a.isLearner && a.ineligible != "":
		reason = "the member gets no replicas because " + a.ineligible
	}
	return ranges, reason
}

// lacksCopy reports whether learner n has yet to catch up with a range.
func (p *Planner) lacksCopy(g *group, n int32, _ int) bool {
	a := &p.ledger.nodes[n]
	if g.pool.bars(n) && !p.survey.isPlacement(g.i) {
		return false
	}
	if _, has := g.r.Desc.On(a.ID); !has && !p.survey.fitsAfter(g.i, n, 0) && p.ledger.usable > g.target {
		// The data of a large cluster may not fit on one node. As a voter, it will hold only its share.
		return false
	}
	return !p.ledger.caughtUp(g.r, n)
}

// lacksVoters reports whether a range has too few voters, and node n or one of the nodes that accept replicas
// can still become one. So a new member waits neither for an unreachable node nor for a range without a
// quorum, which it cannot help.
func (p *Planner) lacksVoters(g *group, n int32, accepting int) bool {
	if g.live < quorum(len(g.voters)) {
		return false
	}
	votes := slices.Contains(g.voters, n)
	if votes && slices.ContainsFunc(g.r.Desc.Replicas, func(r ids.ReplicaDesc) bool { return r.Leaving }) {
		return true // a joint configuration still needs a quorum of the old voters
	}
	if len(g.stay) >= g.target || p.survey.excludes(g.i, n) {
		return false
	}
	for i := range p.ledger.nodes {
		unusable := slices.Contains(g.voters, int32(i)) || p.survey.excludes(g.i, int32(i))
		accepting -= b2i(unusable && p.ledger.nodes[i].ineligible == "")
	}
	if p.growsByTwo(g) && accepting < 2 {
		return false // the second new voter is unreachable, and one alone would add no tolerance
	}
	return !votes || accepting > 0
}
