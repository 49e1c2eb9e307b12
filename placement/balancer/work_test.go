package balancer

import (
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/placement/rule"
)

func workAfterPlan(c *Cluster) Work {
	var p Planner
	p.Plan(c)
	return p.Work()
}

func TestWork(t *testing.T) {
	for _, tc := range []struct {
		nodes, ranges string
		replicas      int
		active        bool
	}{
		{"a b c", "a* b c | a* b c", 0, false},
		{"a b c:silent d", "a* b c", 0, false},
		{"a b c:lost", "a* b c", 0, false},
		{"a b c:lost d", "a* b c | a* b d", 1, true},
		{"a b c:leaving d", "a* b c d- | a* b c", 2, true},
		{"a b c:leaving d:full", "a* b c | a* b c", 2, false},
		{"a b c d", "a* b c d", 1, true},
		{"a b c d e f", "a* b c" + strings.Repeat("| a* b c", 19), 30, true},
	} {
		if w := workAfterPlan(parseCluster(t, tc.nodes, tc.ranges)); w.Replicas != tc.replicas || w.Active != tc.active {
			t.Errorf("nodes %q, ranges %q: %+v", tc.nodes, tc.ranges, w)
		}
	}
}

// TestWorkAfterCooldown: counts are even and bytes are not, but all ranges have just moved.
func TestWorkAfterCooldown(t *testing.T) {
	c := parseCluster(t, "a b c d e f", "a* b c | d* e f"+strings.Repeat("| a* b c | d* e f", 19))
	for i := range c.Ranges {
		c.Ranges[i].ChangedAt = c.Now - time.Minute
		c.Ranges[i].Kept, c.Ranges[i].Bytes = true, 50<<20<<(i%2*2)
	}
	if w := workAfterPlan(c); w.Replicas == 0 || w.Active || w.Cooldown != 4*time.Minute {
		t.Errorf("during the cooldown: %+v", w)
	}
	c.Now += 4 * time.Minute
	if w := workAfterPlan(c); w.Replicas == 0 || !w.Active || w.Cooldown != 0 {
		t.Errorf("after the cooldown: %+v", w)
	}
}

// TestWorkCountsRuleSplits: a split that a rule needs counts once, whether or not it can be planned yet.
func TestWorkCountsRuleSplits(t *testing.T) {
	for _, ranges := range []string{"a* b c", "a? b? c?"} {
		c := parseCluster(t, "a b c", ranges)
		c.Settings.Rules = rule.NewSet(&rule.Rule{Prefix: "0000001", Replicas: 3})
		if w := workAfterPlan(c); w.Ranges != 1 {
			t.Errorf("ranges %q: %+v, want one range to split", ranges, w)
		}
	}
}

// TestOutcomeWithoutLeader: a range that was just split has no known leader, but a new factor still applies to it.
func TestOutcomeWithoutLeader(t *testing.T) {
	c := parseCluster(t, "a b c", "a? b? c?")
	c.Settings.Replicas = 1
	if d := Outcome(c).Ranges[0].Desc; d.Voters() != 1 || c.Ranges[0].Leader != 0 {
		t.Errorf("%v has the replicas %v", d, d.Replicas)
	}
}
