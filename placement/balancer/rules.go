package balancer

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// RuleState describes how far a cluster complies with a placement rule.
type RuleState struct {
	Rule *rule.Rule
	// Voters is the number that each of its ranges should have, and Nodes are the eligible nodes.
	Voters int
	Nodes  []ids.NodeID
	// Ranges are those with keys of the rule, and Bytes is their size. Pending ones have yet to be split, or to get
	// the right voters. Displaced counts the pending ones that wait until an eligible node accepts replicas.
	// LedElsewhere counts those whose leader the rule does not prefer.
	Ranges, Pending, Displaced, LedElsewhere int
	Bytes                                    uint64
	// Unmet is why the rule cannot be met with the present nodes, or "".
	Unmet string
}

// Rules returns the state of each placement rule.
func Rules(c *Cluster) []RuleState {
	if c.Settings.Rules == nil {
		return nil
	}
	var p Planner
	p.prepare(c)
	states, at := p.pools.ruleStates(), map[*rule.Rule]*RuleState{}
	for i := range states {
		at[states[i].Rule] = &states[i]
	}
	short := p.survey.shortfall(c)
	for i := range p.ranges {
		if p.survey.isPlacement(int32(i)) {
			continue
		}
		g := p.queue.groupOf(int32(i))
		_, rules := p.set.Rules.Within(g.r.Desc.Span)
		for part, r := range rules {
			if s := at[r]; s != nil && !slices.Contains(rules[:part], r) {
				s.Ranges++
				s.Bytes += g.r.Bytes / uint64(len(rules))
				s.Pending += b2i(len(rules) > 1 || len(g.voters) != g.target || len(g.lost) > 0 || g.pool.misplaced(g.voters) > 0)
				s.Displaced += b2i(len(rules) == 1 && (g.pool.displaces(g.voters) || p.survey.withholds(g) ||
					short != nil && short.Ranges[g.r.Desc.ID] > len(g.leave)))
				s.LedElsewhere += b2i(r.HasLeaders() && (g.leader < 0 || !r.Prefers(p.ledger.nodes[g.leader].Labels)))
			}
		}
	}
	return states
}

// UnmetRules returns the rules that cannot be met. It does not visit the ranges, so their counts are 0.
func UnmetRules(c *Cluster) []RuleState {
	var (
		l  ledger
		ps pools
	)
	set := c.Settings.withDefaults()
	l.open(c.Nodes, &set, nil)
	ps.open(&l, &set, c.factor())
	return slices.DeleteFunc(ps.ruleStates(), func(s RuleState) bool { return s.Unmet == "" })
}

func (ps *pools) ruleStates() (states []RuleState) {
	for _, r := range ps.set.Rules.All() {
		s := RuleState{Rule: r, Unmet: ps.unmet(r)}
		s.Voters, _ = ps.factor.under([]*rule.Rule{r}, 0).on(ps.ledger.usable)
		for _, n := range ps.ledger.eligible(r) {
			s.Nodes = append(s.Nodes, n.ID)
		}
		states = append(states, s)
	}
	return states
}

// unmet returns why a rule cannot be met, or "".
func (ps *pools) unmet(r *rule.Rule) string {
	if why := ps.shortage(r); why != "" {
		return why
	}
	if r.HasLeaders() && !slices.ContainsFunc(ps.ledger.eligible(r), func(n *Node) bool { return r.Prefers(n.Labels) }) {
		return "no eligible node matches its leader preference " + strings.Join(r.Leaders, ",")
	}
	return ""
}

// SplitAtRules returns the cluster after the splits at the boundaries of its rules, for a Forecast. The parts of a
// range get equal shares of its size.
func SplitAtRules(c *Cluster) *Cluster {
	after, next := *c, ids.RangeID(0)
	for i := range c.Ranges {
		next = max(next, c.Ranges[i].Desc.ID)
	}
	after.Ranges = make([]Range, 0, len(c.Ranges))
	for _, r := range c.Ranges {
		bounds, _ := c.Settings.Rules.Within(r.Desc.Span)
		r.Bytes, r.History = r.Bytes/uint64(len(bounds)+1), r.History/uint64(len(bounds)+1)
		for _, key := range bounds {
			next++
			left, right := *r.Desc, *r.Desc
			left.Span.End, right.Span.Start, right.ID = key, key, next
			r.Desc = &left
			after.Ranges = append(after.Ranges, r)
			r.Desc, r.Doing = &right, nil
		}
		after.Ranges = append(after.Ranges, r)
	}
	return &after
}

// splitAtRules plans the splits at the boundaries of rules. Taking the middle one halves a range's boundaries.
func (p *Planner) splitAtRules() {
	for _, i := range p.survey.straddling {
		switch f := p.survey.marks[i]; {
		case p.draft.full():
			p.draft.plan.Unlisted++
		case f&(hasStep|busy|leaderless) != 0:
		case p.survey.copying(i):
			p.draft.refuse(i, -1, "the split at the boundary of a rule is waiting for a new replica to catch up")
		default:
			bounds, _ := p.set.Rules.Within(p.ranges[i].Desc.Span)
			p.draft.step(i, Step{Kind: Split, Key: bounds[len(bounds)/2], Reason: "a placement rule begins or ends there"})
		}
	}
}

// leadByRule moves the leader of range i to a voter that its rule prefers: the one on home, the node where leaders are
// colocated, or else the one with the fewest leaders. It returns false if no such voter can lead, which leaves the
// range to the leader policy.
func (p *Planner) leadByRule(i, home int32) bool {
	r, from, best := &p.ranges[i], p.survey.leaders[i], int32(-1)
	preference := p.set.Rules.Of(r.Desc)
	if !preference.HasLeaders() {
		return false
	}
	for _, s := range p.survey.replicasOf(i) {
		n := s.node()
		if a := &p.ledger.nodes[n]; !s.learner() && a.MayLead() && preference.Prefers(a.Labels) && p.ledger.caughtUp(r, n) &&
			(best < 0 || n == home || best != home && p.ledger.leaderLevel(n) < p.ledger.leaderLevel(best)) {
			best = n
		}
	}
	if best < 0 {
		return false
	}
	better := best == home || !preference.Prefers(p.ledger.nodes[from].Labels) || p.evensLeaders(i, best)
	if best != from && better && p.c.Now-r.LeaderSince >= leaderStay {
		p.transfer(i, best, fmt.Sprintf("the rule for %v prefers %s", preference, p.ledger.nodes[best].title()))
	}
	return true
}

// ruleRank orders the voters that could take over a range's leadership. One that has to leave is the worst.
func (p *Planner) ruleRank(g *group, n int32) int {
	preferred := !p.survey.isPlacement(g.i) && p.set.Rules.Of(g.r.Desc).Prefers(p.ledger.nodes[n].Labels)
	return b2i(preferred) - b2i(g.pool.bars(n))
}

// describeRule returns the lines of Explain about a range's rule.
func (p *Planner) describeRule(g *group) (lines []string) {
	bounds, rules := p.set.Rules.Within(g.r.Desc.Span)
	r := rules[0]
	switch {
	case len(bounds) > 0:
		return []string{"it has yet to be split at " + ids.KeyString(bounds[0]) + ", where a placement rule begins or ends"}
	case r == nil:
		return nil
	case p.survey.isPlacement(g.i):
		return []string{fmt.Sprintf("it uses the nodes that the rule for %v allows, as far as there are enough", r)}
	}
	lines = append(lines, fmt.Sprintf("the rule for %v applies: %s", r, r.Summary()))
	if why := p.pools.unmet(r); why != "" {
		lines = append(lines, "the rule cannot be met: "+why)
	}
	for _, n := range g.voters {
		if g.pool.bars(n) {
			lines = append(lines, "the rule does not allow the replica on "+p.ledger.nodes[n].title())
		}
	}
	if g.pool.displaces(g.voters) {
		lines = append(lines, "no other eligible node accepts replicas now: see pontoon node list")
	}
	if r.HasLeaders() && !slices.ContainsFunc(g.voters, func(n int32) bool { return r.Prefers(p.ledger.nodes[n].Labels) }) {
		lines = append(lines, "the rule prefers none of its voters as the leader")
	}
	return lines
}
