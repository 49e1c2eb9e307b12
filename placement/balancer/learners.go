package balancer

import (
	"fmt"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// A learner member is a node that gets data, but no vote and no leadership (etcd's `member add --learner`). Once it is
// promoted, its replicas are ordinary Raft learners: finish makes them voters, or removes them.

// asLearner returns a copy of a learner member's node that the schedulers treat as draining.
func asLearner(n *Node) *Node {
	drained := *n
	drained.State = max(n.State, Draining)
	return &drained
}

// fillLearnerNodes gives learner members a copy of every range and of the placement group. A learner's disk alone can
// then restore the cluster, and a promotion has no data left to copy. Ranges whose rule excludes the node are left out.
func (p *Planner) fillLearnerNodes() {
	for n := range p.ledger.nodes {
		if a := &p.ledger.nodes[n]; a.isLearner {
			if !a.Live || a.Expected {
				p.draft.refuse(-1, int32(n), "the learner is unreachable")
				continue
			}
			p.fillLearnerNode(int32(n))
		}
	}
}

func (p *Planner) fillLearnerNode(n int32) {
	a := &p.ledger.nodes[n]
	if p.ledger.lacksSpace(a) {
		p.draft.refuse(-1, n, "the learner's disk is nearly full")
		return
	}
	if behind := p.ledger.nodes[n].arriving; behind > 0 {
		p.draft.refuse(-1, n, fmt.Sprintf("%d replicas of the learner are not up to date yet", behind))
	}
	for i := int32(0); int(i) < len(p.ranges) && !p.draft.full(); i++ {
		if p.survey.marks[i]&(hasStep|busy|learning) != 0 || !p.survey.canCopy(i, n) {
			continue
		}
		rep, has := p.ranges[i].Desc.On(a.ID)
		barred := p.survey.pools[i].bars(n) && !p.survey.isPlacement(i)
		if barred && a.staysLearner(rep) && p.survey.marks[i]&straddles == 0 {
			p.draft.step(i, Step{Kind: RemoveReplica, Remove: a.ID, Reason: "the range's rule does not allow the learner " + a.title()})
		}
		if has || barred {
			continue
		}
		if g := p.queue.groupOf(i); g.live >= quorum(len(g.voters)) && p.draft.reserve(i, n) {
			reason := a.title() + " is a learner and gets a non-voting replica"
			p.draft.step(i, Step{Kind: AddLearner, Node: a.ID, Reason: reason})
			a.in++
			p.ledger.countSnapshot(g.leader, n, false)
			p.ledger.moves++
		}
	}
}

// staysLearner reports whether a replica remains a learner, because its node is one.
func (a *account) staysLearner(rep ids.ReplicaDesc) bool {
	return a.isLearner && rep.Learner && !rep.Leaving
}
