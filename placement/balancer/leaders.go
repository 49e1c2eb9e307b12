package balancer

import "time"

// leaderStay is the time for which a new leader is not moved. The last node may have given up the leadership
// for a reason that only it knows.
const leaderStay = 10 * time.Second

// balanceLeaders puts leaders where the policy wants them: on the sequencer's node, or evenly on all nodes by
// number and load. Ranges without a voter on the sequencer's node are always spread. A preferred zone
// limits both to its nodes, and so does the leader preference of a rule.
func (p *Planner) balanceLeaders() {
	if p.moveSequencer() {
		return // its successor knows better where the leaders belong
	}
	home := int32(-1)
	if at, ok := p.index[p.set.Home]; ok && p.set.LeaderPolicy == LeadersGathered && p.nodes[at].State == Up && p.nodes[at].Live {
		home = at
	}
	lowest := -1.0
	for n := range p.nodes {
		if a := &p.nodes[n]; a.State == Up && a.Live && int32(n) != home {
			if l := p.lead(int32(n)); lowest < 0 || l < lowest {
				lowest = l
			}
		}
	}
	limit := p.set.StepsMax
	if p.set.Automatic {
		limit = max(leadersAtOnce, len(p.ranges)/100)
	}
	for i := range p.ranges {
		if p.full() || p.steps >= limit {
			return
		}
		from := p.survey.leaders[i]
		if from < 0 || p.survey.marks[i]&(taken|busy|learning|sequencer) != 0 {
			continue
		}
		if p.survey.goals[i] != nil && p.survey.marks[i]&fresh != 0 {
			continue // it is halfway to other nodes
		}
		if p.leadByRule(int32(i), home) || from == home {
			continue
		}
		if home < 0 && (!p.confined() || p.nodes[from].preferred) && p.lead(from) <= lowest+p.set.LeaderTolerance {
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
	for _, s := range p.seatsOf(i) {
		n := s.node()
		if n == home {
			if p.caughtUp(r, n) {
				p.transfer(i, n, "leaders are colocated on "+p.nodes[n].title())
			} else {
				p.refuse(i, n, "leaders are colocated on this node, but its replica is lagging")
			}
			return
		}
		if a := &p.nodes[n]; a.State == Up && !a.Unsettled && p.caughtUp(r, n) && p.leadsBetter(n, best, p.confined()) {
			best = n
		}
	}
	if p.confined() && p.nodes[best].preferred != p.nodes[from].preferred {
		if p.nodes[best].preferred {
			p.transfer(i, best, p.nodes[best].title()+" is in the preferred zone")
		}
		return
	}
	difference := p.lead(from) - p.lead(best)
	if difference > p.set.LeaderTolerance && difference > 1.5*p.leadSize(r) {
		p.transfer(i, best, p.nodes[from].title()+" has more leaders than "+p.nodes[best].title())
	}
}

// leadsBetter reports whether node a should rather get a leader than b. byZone puts the preferred zone first.
func (p *Planner) leadsBetter(a, b int32, byZone bool) bool {
	if byZone && p.attracts(a) != p.attracts(b) {
		return p.attracts(a)
	}
	return p.lead(a) < p.lead(b)
}

// lead returns how much a node leads, by number and load together. 1 is the mean.
func (p *Planner) lead(n int32) float64 {
	a := &p.nodes[n]
	return (a.led/p.ledMean + a.ledLoad/p.ledLoadMean) / 2
}

// leadSize returns what the range adds to its leader's node.
func (p *Planner) leadSize(r *Range) float64 {
	return (1/p.ledMean + (r.Writes+r.Reads)/p.ledLoadMean) / 2
}
