package overview

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/rule"
)

// tooSmall returns a cluster whose only range would need 3 GiB more to move to n1.
func tooSmall(t *testing.T) *State {
	s := lackingSpace(t, "n1 zone=a\nn2 zone=b\nn3 zone=c\nn4 zone=c\nrange 3 - max n2* n3 n4", 11)
	s.Cluster.Ranges[0].Bytes = 4 << 30
	return s
}

const lacking = "about 3.0 GiB more must be free (n1 3.0 GiB)"

func TestBlockedDecommissionNamesShortfall(t *testing.T) {
	s := tooSmall(t)
	s.Cluster.Nodes[3].State = balancer.Leaving
	var p balancer.Planner
	s.Plan = p.Plan(s.Cluster)
	s.Work = p.Work()
	o := Make(s, nil)
	for _, text := range []string{fmt.Sprint(o.Warnings), fmt.Sprint(o.Rebalancing.GetWaitsFor())} {
		if !strings.Contains(text, lacking) || !strings.Contains(text, problem.MoreDisk) || strings.Contains(text, "wait until") {
			t.Error(text)
		}
	}
}

// TestPreviewReportsOnlyNewShortfall: a rule that does not fit must not keep an operator from changing rules.
func TestPreviewReportsOnlyNewShortfall(t *testing.T) {
	c, four := tooSmall(t).Cluster, rule.NewSet(&rule.Rule{Replicas: 4})
	if got := PreviewRules(c, four).Shortfall; !strings.Contains(got, lacking+"; "+problem.MoreDisk) {
		t.Errorf("the new rule has the shortfall %q", got)
	}
	c.Settings.Rules = four
	if got := PreviewRules(c, rule.NewSet(&rule.Rule{Replicas: 4, Leaders: []string{"zone=b"}})).Shortfall; got != "" {
		t.Errorf("a leader preference has the shortfall %q", got)
	}
	if got := Rules(c).Rules[0].State; !strings.Contains(got, "waiting for an eligible node") {
		t.Errorf("the rule's state is %q", got)
	}
}

// TestPreviewCountsDeferredMoves: once n1 has space, the rule puts two of the three replicas into zone a.
func TestPreviewCountsDeferredMoves(t *testing.T) {
	c := lackingSpace(t, "n1 zone=a\nn2 zone=a\nn3 zone=b\nn4 zone=c\nrange 3 - max n2* n3 n4", 11).Cluster
	c.Ranges[0].Bytes = 4 << 30
	got := PreviewRules(c, rule.NewSet(&rule.Rule{Require: []string{"zone=a"}})).Effects
	if !strings.Contains(fmt.Sprint(got), "yes now, no afterwards") {
		t.Errorf("the effects are %q", got)
	}
}
