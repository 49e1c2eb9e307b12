package balancer

import "time"

// leaderStay is how long a new leader is left in place. Its predecessor may have stepped down for a reason that the
// planner cannot see.
const leaderStay = 10 * time.Second

// balanceLeaders puts leaders where the policy wants them: on the sequencer's node, or in even numbers on
// all nodes that are not strained. Ranges without a voter on the sequencer's node are always spread. A preferred zone
// limits both to its nodes, and so does the leader preference of a rule.
func (p *Planner) balanceLeaders() {
	if p.moveSequencer() {
		return // the next placement leader decides where the other leaders belong
	}
	home := p.usage.home
	lowest := -1.0
	for n := range int32(len(p.ledger.nodes)) {
		a := &p.ledger.nodes[n]
		serves := a.State == Up && a.Live
		if !serves || n == home || p.ledger.isReserved(n) {
			continue
		}
		if level := p.ledger.leaderLevel(n); lowest < 0 || level < lowest {
			lowest = level
		}
	}
	limit := p.set.StepsMax
	if p.set.Automatic {
		limit = max(leadersAtOnce, len(p.ranges)/100)
	}
	p.shedLeaders(min(limit, p.set.StepsMax))
	if p.freeSequencerNode(min(limit, p.set.StepsMax)) {
		return
	}
	for i := range p.hotFirst {
		if p.draft.full() || p.draft.steps >= limit {
			return
		}
		from := p.survey.leaders[i]
		if !p.mayTransfer(int32(i)) || p.leadByRule(int32(i), home) || from == home {
			continue
		}
		if home < 0 && (!p.set.confined() || p.ledger.nodes[from].preferred) && p.ledger.leaderLevel(from) <= lowest+p.set.LeaderTolerance {
			continue
		}
		p.moveLeader(int32(i), from, home)
	}
	if p.draft.steps == 0 && p.queue.empty() { // moves would break the runs again
		p.joinLeaders(home, min(limit, p.set.StepsMax))
	}
}

// hotFirst yields the indexes of all ranges. A node that leads a hot run must shed part of that, not its idle ranges.
func (p *Planner) hotFirst(yield func(int) bool) {
	for _, hot := range [...]bool{true, false} {
		for i := range p.ranges {
			if p.ledger.aboveAverage(&p.ranges[i]) == hot && !yield(i) {
				return
			}
		}
	}
}

// mayTransfer reports whether range i has a leader, and is neither changing nor in the middle of a move.
func (p *Planner) mayTransfer(i int32) bool {
	marks := p.survey.marks[i]
	return p.survey.leaders[i] >= 0 && marks&(hasStep|busy|learning|sequencer) == 0 && (p.queue.goals[i] == nil || marks&fresh == 0)
}

// moveLeader plans a better leader for a range if there is one.
func (p *Planner) moveLeader(i, from, home int32) {
	r := &p.ranges[i]
	if p.c.Now-r.LeaderSince < leaderStay {
		return
	}
	best := from
	for _, s := range p.survey.replicasOf(i) {
		n := s.node()
		if n == home {
			if p.ledger.caughtUp(r, n) {
				p.transfer(i, n, "leaders are colocated on "+p.ledger.nodes[n].title())
			} else {
				p.draft.refuse(i, n, "leaders are colocated on this node, but its replica is lagging")
			}
			return
		}
		if a := &p.ledger.nodes[n]; a.State == Up && !a.Unsettled && p.ledger.caughtUp(r, n) &&
			p.ledger.leadsBetter(n, best, p.set.confined()) {
			best = n
		}
	}
	if p.set.confined() && p.ledger.nodes[best].preferred != p.ledger.nodes[from].preferred {
		if p.ledger.nodes[best].preferred {
			p.transfer(i, best, p.ledger.nodes[best].title()+" is in the preferred zone")
		}
		return
	}
	if p.evensLeaders(i, best) {
		if n := p.leaderBeside(i); n >= 0 {
			best = n
		}
		p.transfer(i, best, p.ledger.nodes[from].title()+" has more leaders than "+p.ledger.nodes[best].title())
	}
}

// evensLeaders reports whether the transfer of range i to a node evens out the number of leaders, by more than its reverse
// could. Load alone is no reason, or leaders would follow every shift of it. But the transfer must not skew the load.
func (p *Planner) evensLeaders(i, to int32) bool {
	l, r, from := &p.ledger, &p.ranges[i], p.survey.leaders[i]
	return l.nodes[from].led-l.nodes[to].led > max(l.set.LeaderTolerance*l.ledMean, clearlyMore) &&
		l.leaderLevel(from)-l.leaderLevel(to) > max(l.set.LeaderTolerance, clearlyMore*l.leaderLevelOf(r)) &&
		(!l.aboveAverage(r) || l.nodes[from].ledLoad-l.nodes[to].ledLoad > r.load()) && p.usage.mayLeadMore(i, to)
}
