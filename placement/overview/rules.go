package overview

import (
	"bytes"
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Rules returns the placement rules of a cluster, how far it complies with them, and what their keys tolerate.
func Rules(c *balancer.Cluster) *pontoonpb.RuleReport {
	out, tolerance := compliance(c), toleranceByRule(c)
	noQuorum, weakened := outagesByRule(c)
	for _, r := range out.Rules {
		r.Tolerance = toleranceAt(tolerance, r.Prefix).Tolerance
		switch {
		case noQuorum[r.Prefix] > 0:
			r.State = humanize.GroupedCount(noQuorum[r.Prefix], "range") + " without quorum"
		case weakened[r.Prefix] > 0 && r.Unmet == "" && r.Pending == 0:
			r.State = humanize.GroupedCount(weakened[r.Prefix], "range") + " under-replicated"
		}
	}
	return out
}

// outagesByRule counts, by the prefix of their rule, the ranges without quorum and those with an unavailable voter. The
// planner regards such a voter as well placed until it is due for repair.
func outagesByRule(c *balancer.Cluster) (noQuorum, weakened map[string]int) {
	noQuorum, weakened = map[string]int{}, map[string]int{}
	j := (&State{Cluster: c, Nodes: make([]Node, len(c.Nodes))}).newJudge()
	for i := range c.Ranges {
		r := &c.Ranges[i]
		if of := c.Settings.Rules.Of(r.Desc); of != nil && r.Desc.ID != ids.PlacementRange {
			t, _ := j.look(r, j.spare(r))
			noQuorum[of.Prefix] += b2i(t == lost)
			weakened[of.Prefix] += b2i(t == few || t == fewer)
		}
	}
	return noQuorum, weakened
}

func compliance(c *balancer.Cluster) *pontoonpb.RuleReport {
	out := &pontoonpb.RuleReport{}
	for _, s := range balancer.Rules(c) {
		r := s.Rule
		m := &pontoonpb.RuleStatus{
			Prefix: r.Prefix, Replicas: uint32(r.Replicas), Require: r.Require, Forbid: r.Forbid, Leaders: r.Leaders,
			Voters: uint32(s.Voters), Ranges: uint32(s.Ranges), Bytes: s.Bytes, Pending: uint32(s.Pending),
			LedElsewhere: uint32(s.LedElsewhere), State: "met", Strict: r.Strict(),
		}
		for _, n := range s.Nodes {
			m.Nodes = append(m.Nodes, uint64(n))
		}
		switch {
		case s.Unmet != "":
			m.State, m.Unmet = "cannot be met", s.Unmet+"; "+problem.MeetRule
		case s.Displaced > 0:
			m.State = humanize.GroupedCount(s.Displaced, "range") + " waiting for an eligible node"
		case s.Pending > 0:
			m.State = humanize.GroupedCount(s.Pending, "range") + " pending"
		case s.LedElsewhere > 0:
			m.State = humanize.GroupedCount(s.LedElsewhere, "range") + " led elsewhere"
		}
		out.Rules = append(out.Rules, m)
	}
	return out
}

// PreviewRules is like Rules for a proposed set of rules, and adds the effects of the change.
func PreviewRules(now *balancer.Cluster, rules *rule.Set) *pontoonpb.RuleReport {
	c := *now
	c.Settings.Rules = rules
	split := balancer.SplitAtRules(&c)
	then, out := balancer.Outcome(split), compliance(&c)
	out.Shortfall = Shortfall(now, then)
	say := func(format string, args ...any) { out.Effects = append(out.Effects, fmt.Sprintf(format, args...)) }
	if splits := len(split.Ranges) - len(c.Ranges); splits > 0 {
		say("Splitting at the boundaries of the rules will add %s.", humanize.GroupedCount(splits, "range"))
	}
	copies, removals, bytes := 0, 0, uint64(0)
	for i := range split.Ranges {
		before, after := &split.Ranges[i], &then.Ranges[i]
		added := VotersBeyond(after.Desc, before.Desc)
		copies, bytes = copies+added, bytes+uint64(added)*before.Bytes
		removals += VotersBeyond(before.Desc, after.Desc)
	}
	if copies+removals == 0 {
		say("No replica has to move.")
	} else {
		say("%s (about %s) will be added, and %s removed. Rebalancing may move more.",
			humanize.GroupedCount(copies, "replica"), humanize.Bytes(bytes), humanize.Number(removals))
	}
	if slices.ContainsFunc(balancer.Rules(now), func(s balancer.RuleState) bool { return s.Pending > 0 && s.Unmet == "" }) {
		say("These numbers include what remains to be done for the existing rules; see pontoon rule list.")
	}
	out.Effects = slices.Concat(out.Effects, ToleranceChange(FaultTolerance(now), ForecastTolerance(then)), RuleWarnings(&c),
		spareWarnings(&c, out), labelWarnings(now, rules))
	for _, name := range []string{balancer.SplitRanges, balancer.Repair, balancer.Spread, balancer.Finish} {
		if c.Settings.Paused[name] {
			say("This may not finish while %s.", pausedText(name))
		}
	}
	return out
}

// RuleWarnings returns a preview's sentences about the rules that its cluster cannot meet.
func RuleWarnings(then *balancer.Cluster) (lines []string) {
	for _, s := range balancer.UnmetRules(then) {
		line := fmt.Sprintf("Afterwards, the rule for %v cannot be met: %s.", s.Rule, s.Unmet)
		if s.Rule.Strict() && len(s.Nodes) < s.Voters {
			line += " Its replicas stay, but missing ones are not added on excluded nodes."
		}
		lines = append(lines, line)
	}
	return lines
}

// spareWarnings returns a preview's sentences about the rules that have exactly as many eligible nodes as replicas,
// while the cluster has other nodes.
func spareWarnings(c *balancer.Cluster, report *pontoonpb.RuleReport) (lines []string) {
	members := 0
	for i := range c.Nodes {
		members += b2i(c.Lasting(c.Nodes[i].ID) && !ids.IsLearner(c.Nodes[i].Labels))
	}
	for _, r := range report.Rules {
		if eligible := len(r.Nodes); r.Unmet == "" && eligible == int(r.Voters) && eligible < members {
			fate := "move to a node outside the rule, and return once"
			if r.Strict {
				fate = "are not replaced until"
			}
			lines = append(lines, fmt.Sprintf("Warning: the rule for %q has no spare node (%s for %s). If one is lost or runs "+
				"short of disk space, its replicas %s an eligible node can take them.",
				r.Prefix, humanize.Count(eligible, "eligible node"), humanize.Count(eligible, "replica"), fate))
		}
	}
	return lines
}

// labelWarnings returns a preview's sentences about the labels of new and changed rules that match no node. A rule
// with such a typo may well be met, so nothing else would report it.
func labelWarnings(now *balancer.Cluster, rules *rule.Set) (lines []string) {
	known := map[string]bool{}
	for _, n := range now.Nodes {
		for name, value := range n.Labels {
			if n.State != balancer.Gone {
				known[name+"="+value] = true
			}
		}
	}
	for _, r := range rules.All() {
		if old := now.Settings.Rules.Of(startOf(r.Prefix)); old != nil && bytes.Equal(old.Value(), r.Value()) {
			continue
		}
		for _, label := range slices.Concat(r.Require, r.Forbid, r.Leaders) {
			if !known[label] {
				lines = append(lines, fmt.Sprintf("Warning: no node has the label %s, which the rule for %v names. "+
					"Check its spelling with pontoon node list -o wide.", label, r))
			}
		}
	}
	return lines
}

// rules adds the placement rules that cannot be met.
func (p *problems) rules() {
	if p.Leader == 0 {
		return // which nodes are lost is unknown
	}
	for _, s := range balancer.UnmetRules(p.Cluster) {
		p.add(problem.RuleUnmet.New(fmt.Sprintf("the placement rule for %v cannot be met: %s", s.Rule, s.Unmet)))
	}
}
