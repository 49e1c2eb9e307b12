package overview

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// toleranceByRule returns the fault tolerance of each rule's keys. A range that has yet to be split counts for all of
// its rules, and so does the placement group, because no key is available without the sequencer.
func toleranceByRule(c *balancer.Cluster) (out []*pontoonpb.RuleTolerance) {
	var placement []balancer.Range
	ranges := map[*rule.Rule][]*balancer.Range{}
	for i := range c.Ranges {
		r := &c.Ranges[i]
		if r.Desc.ID == ids.PlacementRange {
			placement = append(placement, *r)
			continue
		}
		_, rules := c.Settings.Rules.Within(r.Desc.Span)
		for _, of := range rules {
			ranges[of] = append(ranges[of], r)
		}
	}
	prefixes := []string{""}
	for _, r := range c.Settings.Rules.All() {
		prefixes = append(prefixes, r.Prefix)
	}
	factors, removed := c.Factors(), map[ids.NodeID]bool{}
	for i := range c.Nodes {
		removed[c.Nodes[i].ID] = c.Nodes[i].State == balancer.Gone
	}
	for _, prefix := range slices.Compact(prefixes) {
		at := startOf(prefix)
		own, part := ranges[c.Settings.Rules.Of(at)], *c
		t := &pontoonpb.RuleTolerance{Prefix: prefix, Factor: uint32(factors.Of(at))}
		part.Ranges = append(make([]balancer.Range, 0, len(own)+1), placement...)
		for i, r := range own {
			part.Ranges = append(part.Ranges, *r)
			var voters uint32
			for _, rep := range r.Desc.Replicas {
				voters += uint32(b2i(!rep.Learner && !rep.Leaving && !removed[rep.Node]))
			}
			if i == 0 || voters < t.Replicas {
				t.Replicas = voters
			}
		}
		t.Tolerance = overallTolerance(&part)
		out = append(out, t)
	}
	return out
}

// startOf returns an empty range at the start of a prefix, for looking up its rule and replication factor.
func startOf(prefix string) *ids.Descriptor {
	key := ids.UserKey([]byte(prefix))
	return &ids.Descriptor{Span: ids.Span{Start: key, End: key}}
}

// toleranceAt returns the entry of the rule that a prefix follows.
func toleranceAt(rules []*pontoonpb.RuleTolerance, prefix string) *pontoonpb.RuleTolerance {
	for _, r := range slices.Backward(rules) { // a prefix sorts before its extensions
		if strings.HasPrefix(prefix, r.Prefix) {
			return r
		}
	}
	return nil
}

// prefixesNamed limits the prefixes in one heading of a preview. Warnings name them all.
const prefixesNamed = 8

// changesByRule compares the tolerance of each prefix that has a rule before or after a command, and warns about those
// that lose replicas.
func changesByRule(now, after []*pontoonpb.RuleTolerance) (lines []string) {
	var prefixes []string
	for _, r := range slices.Concat(now, after) {
		prefixes = append(prefixes, r.Prefix)
	}
	slices.Sort(prefixes)
	prefixes = slices.Compact(prefixes)
	groups := func(limit int, describe func(from, to *pontoonpb.RuleTolerance) string) []rule.Group {
		return rule.Groups(prefixes, limit, func(i int) string {
			return describe(toleranceAt(now, prefixes[i]), toleranceAt(after, prefixes[i]))
		})
	}
	if changes := groups(prefixesNamed, ruleChange); len(changes) > 1 {
		for _, g := range changes {
			lines = append(lines, strings.Split("For "+g.Keys+" "+g.Text, "\n")...)
		}
	} else if len(prefixes) > 1 { // their tolerance is the overall one
		lines = append(lines, "All keys have "+replicaChange(toleranceAt(now, ""), toleranceAt(after, ""))+".")
	}
	for _, g := range groups(prefixesNamed, earlierLoss) {
		lines = append(lines, "Because of an earlier change, "+g.Keys+" will have "+g.Text+" with or without this command.")
	}
	for _, g := range groups(len(prefixes), newLoss) {
		lines = append(lines, "Warning: "+g.Keys+" will have "+g.Text+".")
	}
	return lines
}

func replicaChange(from, to *pontoonpb.RuleTolerance) string {
	return fmt.Sprintf("%s now, %d afterwards", humanize.Count(from.GetReplicas(), "replica"), to.GetReplicas())
}

func ruleChange(from, to *pontoonpb.RuleTolerance) string {
	lines := overallChange(from.GetTolerance(), to.GetTolerance(), "afterwards")
	return "(" + replicaChange(from, to) + "):\n  " + strings.Join(lines, "\n  ")
}

// earlierLoss returns the replicas that remain if keys only lose those above their present factor. Otherwise it returns "".
func earlierLoss(from, to *pontoonpb.RuleTolerance) string {
	if left := to.GetReplicas(); left < from.GetReplicas() && left == from.GetFactor() && left == to.GetFactor() {
		return humanize.Count(left, "replica")
	}
	return ""
}

// newLoss describes the loss of replicas that the previewed command causes, or returns "".
func newLoss(from, to *pontoonpb.RuleTolerance) string {
	if earlierLoss(from, to) != "" {
		return ""
	}
	return rule.ReplicaLoss(from, to)
}

// confiningRule returns a rule that should survive a failure, but allows fewer than three failure domains of a label.
func confiningRule(c *balancer.Cluster, label string) *rule.Rule {
	factors := c.Factors()
	for _, r := range c.Settings.Rules.All() {
		if !r.Confines() {
			continue
		}
		eligible := slices.DeleteFunc(slices.Clone(c.Nodes), func(n balancer.Node) bool { return !n.Votes() || !r.Allows(n.Labels) })
		only := State{Cluster: &balancer.Cluster{Settings: c.Settings, Nodes: eligible}}
		if factor := factors.Of(startOf(r.Prefix)); factor >= 3 && len(eligible) >= factor && only.domainsStaying(label) < 3 {
			return r
		}
	}
	return nil
}
