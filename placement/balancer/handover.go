package balancer

import "slices"

// The ranges of the reserved node may have no replica near a node that leads none. Moving the sequencer there is cheaper than
// copying a range, but it pauses all requests, and the planner's averages are lost. So it comes last, in a plan of its own:
//
//	a voter of the placement group is vacant      the sequencer moves there
//	transfers can vacate a voter                  they come first
//	otherwise                                     a vacant node first becomes a voter
//
// The new node leads no busy range, so the next planner has no reason to move the sequencer again.

// A node is vacant if it leads less than vacantBelow of an even share. The sequencer leaves one that leads more than
// occupiedAbove.
const vacantBelow, occupiedAbove = 0.1, 1.0 / 3

// handOverSequencer plans the next step that takes the sequencer off a node which has to lead busy ranges.
func (p *Planner) handOverSequencer(led [][]int32) {
	if !p.needsHandover() {
		return
	}
	var voters, vacant []int32
	for n := range int32(len(p.ledger.nodes)) {
		if !p.suitsSequencer(n) {
			continue
		}
		if p.survey.hasReplica(0, n) && p.ledger.caughtUp(&p.ranges[0], n) {
			voters = append(voters, n)
		}
		if p.vacant(n) {
			vacant = append(vacant, n)
		}
	}
	if len(vacant) == 0 {
		return
	}
	home := p.ledger.nodes[p.ledger.reservation.node].title()
	for _, n := range voters {
		if slices.Contains(vacant, n) {
			p.transfer(0, n, home+" is saturated, and "+p.ledger.nodes[n].title()+" leads no busy range")
			return
		}
	}
	for _, n := range voters {
		if chain := p.vacate(n, led); chain != nil {
			p.transferAlong(chain, "frees "+p.ledger.nodes[n].title()+" for the sequencer")
			return
		}
	}
	p.moveVoterTo(vacant)
}

// needsHandover reports whether busy ranges saturate the reserved node, and have come to rest there.
func (p *Planner) needsHandover() bool {
	u, home := &p.usage, p.ledger.reservation.node
	if !u.leadsLoad() || u.reported[home] < saturatedFrom {
		return false
	}
	const changing = hasStep | busy | learning | misreplicated | unplaced
	groupIsStable := p.survey.marks[0]&(sequencer|changing) == sequencer && p.queue.goals[0] == nil
	// A node that has just returned is vacant only until it gets its leaders back, and it may fail again.
	nodeWasAway := p.c.Now-u.trends.AwayAt < seconds(saturatedSeconds)
	if !groupIsStable || nodeWasAway {
		return false
	}
	if p.draft.plan.recutting { // the new ranges may be led elsewhere, and the next planner would not finish them
		return false
	}
	plannerIsNew := p.c.HotSince != nil && p.c.Now-u.trends.Since < seconds(saturatedSeconds)
	if plannerIsNew {
		return false
	}
	for i := range int32(len(p.ranges)) {
		r := &p.ranges[i]
		if p.ledger.dominant(r) { // it is cheapest beside the sequencer
			return false
		}
		if !p.ledger.heavy(r) || r.Pinned {
			continue
		}
		// Transfers may yet free the node once this range has settled.
		settling := !p.mayTransfer(i) || p.queue.goals[i] != nil || p.c.Now-r.LeaderSince < leaderStay
		if settling {
			return false
		}
	}
	return true
}

// suitsSequencer reports whether node n could run the sequencer as well as the reserved node, if it led nothing.
func (p *Planner) suitsSequencer(n int32) bool {
	a, home := &p.ledger.nodes[n], &p.ledger.nodes[p.ledger.reservation.node]
	switch {
	case a == home || !a.MayLead() || a.Unsettled || p.lags(n):
		return false
	case home.preferred && !a.preferred, p.survey.pools[0].bars(n):
		return false
	}
	return a.CPUs >= spareBelow*home.CPUs && p.usage.other[n] < strainedFrom
}

// lags reports whether node n is behind on a busy range. That may be the only reason why it leads nothing.
func (p *Planner) lags(n int32) bool {
	for i := range int32(len(p.ranges)) {
		r := &p.ranges[i]
		if p.ledger.heavy(r) && p.survey.hasReplica(i, n) && !p.ledger.caughtUp(r, n) {
			return true
		}
	}
	return false
}

// vacant reports whether node n leads next to nothing. Its utilization does not tell: a node with CPU time to spare spends it
// on smaller batches.
func (p *Planner) vacant(n int32) bool {
	return p.usage.leadership.levels[n] < vacantBelow*p.usage.leadership.even
}

// vacate returns a chain that takes the only busy range off node n, and ends at a vacant node, or nil. Such a chain leaves the
// leaders as even as they were, so no scheduler reverses it.
func (p *Planner) vacate(n int32, led [][]int32) *hop {
	u := &p.usage
	ranges := u.worthShedding(n, led[n])
	if len(ranges) != 1 {
		return nil
	}
	i := ranges[0]
	if rest := u.leadership.levels[n] - u.lead(i, n); rest >= vacantBelow*u.leadership.even {
		return nil
	}
	chain := p.chainBelow(u.leadLimit(i), i, led, true, u.leading)
	if chain == nil || !p.vacant(chain.to) {
		return nil
	}
	return chain
}

// moveVoterTo queues the move of a follower of the placement group to one of the nodes, if that keeps the group's spread.
func (p *Planner) moveVoterTo(targets []int32) {
	voters := p.survey.nodesOf(0, nil)
	for _, to := range targets {
		for _, from := range voters {
			nodes := replaced(voters, from, to)
			if p.ledger.isReserved(from) || slices.Contains(voters, to) || !p.queue.admits(0, nodes, false) {
				continue
			}
			move := Move{Scheduler: Leaders, Reason: "lets the sequencer move to " + p.ledger.nodes[to].title()}
			p.queue.setGoal(0, p.ledger.newGoal(move, nodes))
			return
		}
	}
}
