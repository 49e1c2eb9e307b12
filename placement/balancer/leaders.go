package balancer

import "time"

// leaderStay is how long a new leader is left in place. Its predecessor may have stepped down for a reason that the
// planner cannot see.
const leaderStay = 10 * time.Second

// balanceLeaders puts leaders where the policy wants them: on the sequencer's node, or evenly on all nodes by
// number and load. Ranges without a voter on the sequencer's node are always spread. A preferred zone
// limits both to its nodes, and so does the leader preference of a rule.
func (p *Planner) balanceLeaders() {
	if p.moveSequencer() {
		return // the next placement leader decides where the other leaders belong
	}
	home := int32(-1)
	if at, ok := p.ledger.index[p.set.Home]; ok && p.set.LeaderPolicy == LeadersGathered &&
		p.ledger.nodes[at].State == Up && p.ledger.nodes[at].Live {
		home = at
	}
	lowest := -1.0
	for n := range p.ledger.nodes {
		if a := &p.ledger.nodes[n]; a.State == Up && a.Live && int32(n) != home {
			if l := p.ledger.leaderLevel(int32(n)); lowest < 0 || l < lowest {
				lowest = l
			}
		}
	}
	limit := p.set.StepsMax
	if p.set.Automatic {
		limit = max(leadersAtOnce, len(p.ranges)/100)
	}
	for i := range p.ranges {
		if p.draft.full() || p.draft.steps >= limit {
			return
		}
		from := p.survey.leaders[i]
		if from < 0 || p.survey.marks[i]&(hasStep|busy|learning|sequencer) != 0 {
			continue
		}
		if p.queue.goals[i] != nil && p.survey.marks[i]&fresh != 0 {
			continue // it is in the middle of a move
		}
		if p.leadByRule(int32(i), home) || from == home {
			continue
		}
		if home < 0 && (!p.set.confined() || p.ledger.nodes[from].preferred) && p.ledger.leaderLevel(from) <= lowest+p.set.LeaderTolerance {
			continue
		}
		p.moveLeader(int32(i), from, home)
	}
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
	difference := p.ledger.leaderLevel(from) - p.ledger.leaderLevel(best)
	if difference > p.set.LeaderTolerance && difference > 1.5*p.ledger.leaderLevelOf(r) {
		p.transfer(i, best, p.ledger.nodes[from].title()+" has more leaders than "+p.ledger.nodes[best].title())
	}
}
