package balancer

import (
	"testing"

	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

var onlyZone2 = rule.Rule{Require: []string{"zone=2"}}

func TestStrictRuleSparesLeaseRanges(t *testing.T) {
	c := parseCluster(t, "a/1 b/2 c/2 d/2:lost", "b* c d | b* c d")
	c.Ranges[0].Desc.Span = ids.SystemSpan
	c.Settings.Paused = map[string]bool{Leaders: true}
	c.Settings.Rules = rule.NewSet(&onlyZone2)
	if got := script(MakePlan(c)); got != "10 add a" {
		t.Errorf("got %q, want only the lease range to be repaired", got)
	}
}

// TestStrictRuleInsideRange: a repair would copy the rule's keys along with the others, so the range is split first.
func TestStrictRuleInsideRange(t *testing.T) {
	c := parseCluster(t, "a/1 b/2 c/2 d/2:lost", "b* c d")
	inside := onlyZone2
	inside.Prefix = "000000a"
	c.Settings.Rules = rule.NewSet(&inside)
	if steps := MakePlan(c).Steps; len(steps) != 1 || steps[0].Kind != Split {
		t.Errorf("got %v, want a split", steps)
	}
}

// TestStrictRuleOutranksFullDisk includes a move that was queued while the rule still fell back.
func TestStrictRuleOutranksFullDisk(t *testing.T) {
	c := parseCluster(t, "a/1 b/2 c/2 d/2", "b* c d")
	c.Nodes[3].Full = true
	fallback := onlyZone2
	fallback.Fallback = true
	c.Settings.Rules = rule.NewSet(&fallback)
	plan := MakePlan(c)
	if got := script(plan); got != "10 add a" {
		t.Fatalf("with fallback: got %q", got)
	}
	c.Settings.Rules = rule.NewSet(&onlyZone2)
	c.Moves = plan.Moves
	if got := script(MakePlan(c)); got != "" {
		t.Errorf("without fallback: got %q", got)
	}
}

// TestMemberDoesNotAwaitExcludedRanges: otherwise it would never become ready.
func TestMemberDoesNotAwaitExcludedRanges(t *testing.T) {
	c := parseCluster(t, "a/1 b/2 c/2", "b* c")
	for _, fallback := range []bool{false, true} {
		c.Settings.Rules = rule.NewSet(&rule.Rule{Require: onlyZone2.Require, Fallback: fallback})
		for _, name := range []string{"a", "b"} {
			if pending, _ := Pending(c, nodeID(name)); pending != b2i(fallback) {
				t.Errorf("fallback %v: %s waits for %d ranges", fallback, name, pending)
			}
		}
	}
}
