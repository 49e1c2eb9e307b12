package overview

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/rule"
)

// ruledState has five replicas of all keys, except for one of the prefix c.
func ruledState(t *testing.T) *State {
	s := parseState(t, `n1 zone=a
n2 zone=b
n3 zone=c
n4 zone=a
n5 zone=b
range 1 - max n1* n2 n3 n4 n5
range 3 - c n1* n2 n3 n4 n5
range 4 c d n2*
range 5 d max n1* n2 n3 n4 n5`)
	s.Cluster.Settings.Rules = rule.NewSet(&rule.Rule{Replicas: 5}, &rule.Rule{Prefix: "c", Replicas: 1})
	return s
}

func TestWeakRuleHidesNoLoss(t *testing.T) {
	c := ruledState(t).Cluster
	now := FaultTolerance(c)
	c.Nodes[2].State, c.Nodes[4].State = balancer.Leaving, balancer.Leaving
	got := strings.Join(ToleranceChange(now, ForecastTolerance(balancer.Outcome(c))), "\n")
	const want = `Node failures tolerated: 0 now, 0 afterwards.
Loss of any one zone tolerated: no now, no afterwards (quorum will depend on zone a or b).
For all other keys (5 replicas now, 3 afterwards):
  Node failures tolerated: 2 now, 1 afterwards.
  Loss of any one zone tolerated: yes now, no afterwards (quorum will depend on zone a).
For "c" (1 replica now, 1 afterwards):
  Node failures tolerated: 0 now, 0 afterwards.
  Loss of any one zone tolerated: no now, no afterwards (quorum will depend on zone a or b).
Warning: all other keys will have fewer replicas: 5 now, 3 afterwards.`
	if got != want {
		t.Errorf("got\n%s", got)
	}
}

func TestPlacementGroupLimitsEveryRule(t *testing.T) {
	s := ruledState(t)
	placement := s.Cluster.Ranges[0].Desc
	placement.Replicas = placement.Replicas[:3]
	if got := Make(s, nil).FaultTolerance.Rules[0]; got.Replicas != 5 || got.Tolerance.Nodes != 1 {
		t.Errorf("got %v", got)
	}
}

func TestRemovedNodesHoldNoReplicas(t *testing.T) {
	c := ruledState(t).Cluster
	c.Nodes[1].State = balancer.Gone
	if got := FaultTolerance(c).Rules; got[0].Replicas != 4 || got[1].Replicas != 0 {
		t.Errorf("got %v", got)
	}
}

func TestRulePreviewWarnings(t *testing.T) {
	c := ruledState(t).Cluster
	old := c.Settings.Rules.All()
	with := func(r rule.Rule) []*rule.Rule { return append(old, &r) }
	for want, rules := range map[string][]*rule.Rule{
		`"e" will have fewer replicas: 5 now, 3 afterwards`:    with(rule.Rule{Prefix: "e", Leaders: []string{"zone=b"}}),
		`all other keys will have fewer replicas: 5 now, 3`:    old[1:],
		`"e" will have a lower replication factor: 5 now, 3`:   with(rule.Rule{Prefix: "e", Require: []string{"zone=c"}}),
		`no node has the label zome=a, which the rule for "c"`: with(rule.Rule{Prefix: "c", Forbid: []string{"zome=a"}}),
		"": with(rule.Rule{Prefix: "cc", Replicas: 1}),
	} {
		got := slices.DeleteFunc(PreviewRules(c, rule.NewSet(rules...)).Effects, func(line string) bool {
			return !strings.HasPrefix(line, "Warning")
		})
		if len(got) != b2i(want != "") || !strings.Contains(fmt.Sprint(got), want) {
			t.Errorf("got %q, want %s", got, want)
		}
	}
}

func TestPreviewGroupsTenants(t *testing.T) {
	c := ruledState(t).Cluster
	rules := c.Settings.Rules.All()
	for i := range 50 {
		rules = append(rules, &rule.Rule{Prefix: fmt.Sprintf("t%02d/", i)})
	}
	lines := PreviewRules(c, rule.NewSet(rules...)).Effects
	text := strings.Join(lines, "\n")
	if len(lines) > 15 || !strings.Contains(text, "42 more prefixes") || !strings.Contains(text, `"t49/" will have fewer`) {
		t.Errorf("got\n%s", text)
	}
}

func TestZoneWarningNamesRule(t *testing.T) {
	s := parseState(t, "n1 zone=a\nn2 zone=b\nn3 zone=c\nn4 zone=a\nrange 3 - c n1* n2 n3\nrange 4 c d n1* n2 n4\nset replicas=3")
	s.Cluster.Settings.Rules = rule.NewSet(&rule.Rule{Prefix: "c", Forbid: []string{"zone=c"}})
	if got := Make(s, nil).Warnings; len(got) == 0 || !strings.HasPrefix(got[0].Remedy, `the rule for "c" has no eligible node`) {
		t.Errorf("got %v", got)
	}
	// With fewer eligible nodes than replicas, nodes in other zones would not help either.
	s.Cluster.Settings.Rules = rule.NewSet(&rule.Rule{Prefix: "c", Require: []string{"zone=a"}})
	if got := fmt.Sprint(Make(s, nil).Warnings); !strings.Contains(got, "pontoon rule list shows") {
		t.Errorf("got %v", got)
	}
}

func TestPreviewSeparatesEarlierChanges(t *testing.T) {
	c := parseState(t, "n1\nn2\nn3\nrange 3 - c n1* n2 n3\nrange 4 c d n1* n2 n3\nrange 5 d max n1* n2 n3\nsingle c").Cluster
	rules := rule.NewSet(append(c.Settings.Rules.All(), &rule.Rule{Prefix: "e"})...)
	got := strings.Join(PreviewRules(c, rules).Effects, "\n")
	for _, want := range []string{`earlier change, "c" will have 1 replica`, "for the existing rules", `For "e" and all other keys (3`} {
		if !strings.Contains(got, want) || strings.Contains(got, "Warning") {
			t.Errorf("expected %q and no warning in\n%s", want, got)
		}
	}
}

func TestRuleIsNotMetByUnreachableNodes(t *testing.T) {
	for nodes, want := range map[string]string{
		"n2\nn3": "met", "n2\nn3 silent=9s": "1 range under-replicated", "n2 silent=9s\nn3 silent=9s": "1 range without quorum",
	} {
		c := parseState(t, "n1\n"+nodes+"\nrange 3 c d n1* n2 n3").Cluster
		c.Settings.Rules = rule.NewSet(&rule.Rule{Prefix: "c", Replicas: 3})
		if got := Rules(c).Rules[0].State; got != want {
			t.Errorf("%q: got %q, want %q", nodes, got, want)
		}
	}
}
