package balancer

import (
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// group classifies the replicas of one range by what has to happen to them. Nodes are ledger indexes.
type group struct {
	i      int32
	r      *Range
	voters []int32
	// stay are the voters that may stay, including unreachable ones. leave are on decommissioning nodes, and lost on
	// lost ones.
	stay, leave, lost []int32
	learners          []int32
	unreachable       int32 // one of the unreachable voters in stay, or -1
	leader            int32
	live              int // number of live voters
	target            int
	pool              *pool
	goal              *goal
}

// classify returns the replicas of a range, without its queued move. The result is valid until the next call.
func (s *survey) classify(i int32) *group {
	g := &s.group
	*g = group{
		i: i, r: &s.ranges[i], leader: s.leaders[i], unreachable: -1, target: s.pools[i].target,
		voters: g.voters[:0], stay: g.stay[:0], leave: g.leave[:0], lost: g.lost[:0], learners: g.learners[:0],
		pool: s.pools[i],
	}
	for _, st := range s.replicasOf(i) {
		n := st.node()
		a := &s.ledger.nodes[n]
		if st.learner() {
			g.learners = append(g.learners, n)
			continue
		}
		g.voters = append(g.voters, n)
		g.live += b2i(a.Live && !g.r.Failed.On(a.ID))
		switch a.condition {
		case lost:
			g.lost = append(g.lost, n)
		case leaving:
			g.leave = append(g.leave, n)
		case unreachable:
			g.unreachable = n
			fallthrough
		default:
			g.stay = append(g.stay, n)
		}
	}
	if g.pool.keepSurplus != "" {
		// Surplus voters that are kept are also repaired, up to the cluster's replication factor. Otherwise each
		// failure would permanently cost one.
		usual, _ := s.factor.on(s.ledger.usable)
		g.target = max(g.target, min(len(g.voters), usual))
	}
	if g.target == 1 && s.ledger.usable == 2 && len(g.voters) > 1 && s.ledger.limited(g.pool) {
		// Two voters survive no more failures than one, so a range with one replica gets no second. But if
		// there already is a second copy of the data, it stays.
		g.target = 2
	}
	return g
}

// eachUnsettled calls do for the ranges that do not have the right replicas, those closest to losing quorum first. It
// skips ranges with a change in flight, without a known leader or without a quorum.
func (p *Planner) eachUnsettled(do func(g *group)) {
	for _, i := range p.survey.unsettled {
		if p.draft.full() {
			p.draft.plan.Unlisted++
			continue
		}
		if p.survey.marks[i]&(hasStep|busy|leaderless) == 0 {
			if g := p.queue.groupOf(i); g.live >= quorum(len(g.voters)) {
				do(g)
			}
		}
	}
}

// firstToRemove picks one of the voters to remove. It picks the leader only if there is no other.
func (g *group) firstToRemove(voters []int32) int32 {
	for _, n := range voters {
		if n != g.leader {
			return n
		}
	}
	return voters[0]
}

// others returns all voters except one.
func (g *group) others(out int32) []int32 {
	rest := make([]int32, 0, len(g.voters)+1)
	for _, n := range g.voters {
		if n != out {
			rest = append(rest, n)
		}
	}
	return rest
}

// promote plans to make a learner a voter. If out is not -1, the same change removes that voter.
func (p *Planner) promote(g *group, learner, out int32, reason string) {
	voters := append(g.others(out), learner)
	if !p.ledger.safe(g.r, voters) {
		p.draft.refuse(g.i, learner, "too few of the new voters are up to date")
		return
	}
	s := Step{Kind: Promote, Node: p.ledger.nodes[learner].ID, Reason: reason}
	if out >= 0 && out == g.leader {
		if len(g.voters) > 1 {
			p.moveLeaderAway(g)
			return
		}
		// No other voter could lead. Once there are two voters, the leader transfers its leadership and is
		// removed.
		out = -1
	}
	if out >= 0 {
		s.Remove = p.ledger.nodes[out].ID
	}
	p.draft.step(g.i, s)
}

// remove plans to remove a replica without replacing it.
func (p *Planner) remove(g *group, out int32, reason string) {
	if slices.Contains(g.voters, out) {
		if out == g.leader {
			p.moveLeaderAway(g)
			return
		}
		if !p.ledger.safe(g.r, g.others(out)) {
			p.draft.refuse(g.i, out, "too few of the remaining voters would be up to date")
			return
		}
	}
	p.draft.step(g.i, Step{Kind: RemoveReplica, Remove: p.ledger.nodes[out].ID, Reason: reason})
}

// moveLeaderAway plans to transfer the leadership away from a replica that is removed. It selects a draining node
// only if there is no other.
func (p *Planner) moveLeaderAway(g *group) {
	to := int32(-1)
	if g.goal != nil { // prefer a voter that the queued move keeps, to save another transfer
		staying := *g
		staying.stay = slices.DeleteFunc(slices.Clone(g.stay), func(n int32) bool { return !g.goal.has(n) })
		to = p.transferTarget(&staying, Up)
	}
	if to < 0 {
		to = p.transferTarget(g, Up)
	}
	if to < 0 {
		to = p.transferTarget(g, Draining)
	}
	p.transferOrRefuse(g, to, "the leader must move before its replica is removed")
}

// transferOrRefuse plans to transfer the leadership, or a refusal if there is no node for it.
func (p *Planner) transferOrRefuse(g *group, to int32, reason string) {
	if to < 0 {
		why := "no other eligible voter is up to date"
		if last := p.transferTarget(g, Draining); last >= 0 && p.ledger.nodes[last].evicted {
			why = "no other up-to-date voter is fit to lead: " + p.ledger.nodes[last].title() + " " + p.ledger.nodes[last].stateText()
		} else if last >= 0 {
			why = "the other up-to-date voters are on drained nodes; undrain one"
		}
		p.draft.refuse(g.i, g.leader, why)
		return
	}
	p.transfer(g.i, to, reason)
}

// transferTarget returns the best next leader among the voters on nodes in a given state. The range's rule takes
// precedence. Next comes the sequencer's node if leaders are colocated, and then the node with the fewest leaders, in
// the preferred zone if possible.
func (p *Planner) transferTarget(g *group, state NodeState) int32 {
	rank := func(n int32) int {
		return 2*p.ruleRank(g, n) + b2i(p.set.LeaderPolicy == LeadersGathered && p.ledger.nodes[n].ID == p.set.Home)
	}
	best := int32(-1)
	for _, n := range g.stay {
		if n == g.leader || p.ledger.nodes[n].State != state || !p.ledger.caughtUp(g.r, n) {
			continue
		}
		if best < 0 || rank(n) > rank(best) ||
			rank(n) == rank(best) && p.ledger.leadsBetter(n, best, p.set.confined() || g.r.Desc.ID == ids.PlacementRange) {
			best = n
		}
	}
	return best
}

// transfer plans a new leader and counts it.
func (p *Planner) transfer(i, to int32, reason string) {
	planned := p.draft.step(i, Step{Kind: TransferLeader, Node: p.ledger.nodes[to].ID, Reason: reason})
	r := &p.ranges[i]
	if !planned || r.Desc.ID == ids.PlacementRange {
		return
	}
	from := p.survey.leaders[i]
	p.ledger.nodes[from].led--
	p.ledger.nodes[from].ledLoad -= r.load()
	p.ledger.nodes[to].led++
	p.ledger.nodes[to].ledLoad += r.load()
	if !p.partial {
		p.usage.countTransfer(i, from, to)
	}
}

// grow plans a learner on a node of the range's next copyset, or else at the best place beside the replicas that
// stay.
func (p *Planner) grow(g *group, reason string) {
	others := slices.Concat(g.stay, g.learners)
	s := p.survey.findSpace(g.i, others)
	if p.survey.needsSpace(g, others, s) {
		p.draft.refuse(g.i, -1, noSpace)
		ideal := p.ledger.findIgnoringSpace(g.pool, others, func(int32) float64 { return 0 })
		p.survey.halveToFit(g.i, func(n int32) bool {
			return len(others)+len(g.leave) < g.target || g.pool.cost(append(others, n)) <= g.pool.cost(others)+ideal.cost
		})
		return
	}
	if g.goal != nil && p.growTowardGoal(g, reason) || p.partial {
		return
	}
	switch {
	case !s.exists() && p.survey.withholds(g):
		p.draft.refuse(g.i, -1, noEligibleNode)
	case !s.exists():
		p.draft.refuse(g.i, -1, "no other node can accept a replica")
	case p.draft.by == Decommission && g.pool.bars(s.node) && g.pool.usable >= g.target:
		p.draft.refuse(g.i, -1, "no other node that the range's rule allows can accept a replica now")
	case g.pool.usable <= g.target && p.survey.canCopy(g.i, s.node): // every node needs a copy, so there is no better place
		p.addLearner(g.i, s.node, reason)
	case !p.survey.fitsNow(g.i, s.node):
		p.draft.refuseSpace(g.i, s.node)
	case p.draft.by == Repair && p.survey.canOvertake(g.i, s.node):
		p.addLearner(g.i, s.node, reason)
	case !s.free() || !p.ledger.slotsLeft():
		p.waitForCopies(g, s.node)
		p.draft.refuse(g.i, s.node, "waiting: the target nodes are at their snapshot limit")
	case !p.survey.canSend(g.i):
		p.waitForCopies(g, s.node)
		p.draft.refuse(g.i, g.leader, "waiting: the leader's node is at its snapshot limit")
	default:
		p.addLearner(g.i, s.node, reason)
	}
}

// growTowardGoal reports whether one of the nodes to which the range is queued to move takes the new replica, now or
// later. A repair does not wait until that node has shed other replicas, but a decommission does.
func (p *Planner) growTowardGoal(g *group, reason string) bool {
	to := p.queue.nextTarget(g)
	switch {
	case to < 0 || p.ledger.nodes[to].stalled:
		return false
	case p.draft.by != Repair && !p.ledger.nodes[to].hasRoom():
		p.waitForCopies(g, to)
		p.draft.refuse(g.i, to, "waiting: the target node has to shed replicas first")
	case !p.survey.canCopy(g.i, to) && !(p.draft.by == Repair && p.survey.canOvertake(g.i, to)):
		p.waitForCopies(g, to)
		p.draft.refuse(g.i, to, "waiting: the nodes involved are at their snapshot limit")
	default:
		p.addLearner(g.i, to, reason)
	}
	return true
}

// waitForCopies counts a range that waits for a snapshot slot. A repair reserves the next slots of both nodes.
func (p *Planner) waitForCopies(g *group, to int32) {
	p.draft.waits++
	if p.draft.by == Repair {
		p.draft.plan.Waiting++
		p.draft.plan.repairing[p.ledger.nodes[g.leader].ID], p.draft.plan.repairing[p.ledger.nodes[to].ID] = true, true
	}
}

// title returns a node's name as it appears in the reasons of steps and refusals.
func (n *Node) title() string {
	if n.Name != "" {
		return n.Name
	}
	return fmt.Sprint(n.ID)
}
