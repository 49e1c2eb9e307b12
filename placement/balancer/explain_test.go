package balancer

import (
	"regexp"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

func TestTolerance(t *testing.T) {
	for _, tc := range []struct{ nodes, ranges, want string }{
		{"a b c", "a* b c", "tolerates 1 node failure"},
		{"a b:silent c", "a* b c | a* c d", "tolerates no node failures: 2 ranges would lose quorum"},
		{"a b:lost c:lost", "a* b c", "tolerates no node failures; 1 ranges have lost quorum"},
		{"a b:lost c:lost d e", "a* b c | a* d e", "tolerates no node failures; 1 ranges have lost quorum"},
		{"a b c d e", "a* b c d e", "tolerates 2 node failures"},
		{"a/1 b/1 c/2", "a* b c", "tolerates 1 node failure; tolerates the loss of: zone 2; does not tolerate the loss of: zone 1 (1 ranges)"},
		{"a/1 b/2 c/3", "a* b c-", "tolerates no node failures: 1 ranges would lose quorum; tolerates the loss of: zone 3; does not tolerate the loss of: zone 1 (1 ranges), zone 2 (1 ranges)"},
	} {
		if got := Tolerance(parseCluster(t, tc.nodes, tc.ranges)).String(); got != tc.want {
			t.Errorf("nodes %q, ranges %q: %q, want %q", tc.nodes, tc.ranges, got, tc.want)
		}
	}
}

// TestForecast does what a dry run of a decommission does.
func TestForecast(t *testing.T) {
	c := parseCluster(t, "a/1 b/2 c/3 d/3", "a* b c | a b* c | a b c* | a* b d")
	before := Tolerance(c)
	c.Nodes[0].State = Leaving
	after, steps := Forecast(c)
	if got := Tolerance(after); before.Nodes != 1 || got.Nodes != 1 || got.Domains[2].Ranges != 4 {
		t.Errorf("before %v, after %v: two of three replicas have to be in zone 3", before, got)
	}
	for _, r := range after.Ranges {
		if _, there := r.Desc.On(nodeID("a")); there || len(r.Desc.Replicas) != 3 {
			t.Errorf("%v is on %v", r.Desc, r.Desc.Replicas)
		}
	}
	if len(steps) < 8 || c.Ranges[0].Desc.Generation != 7 {
		t.Errorf("%d steps, and the cluster itself is at %v", len(steps), c.Ranges[0].Desc)
	}
}

func TestExplain(t *testing.T) {
	c := parseCluster(t, "a/1 b/2 c/3:lost d/3:taking e/1", "a* b c | a* b e")
	for _, tc := range []struct {
		got  []string
		want []string
	}{
		{Explain(c, 10), []string{"3 of 3 voters, 2 live", "on a (zone 1): leader", "unreachable for 1h0m0s", "repair queued (d): the"}},
		{Explain(c, 99), []string{"range 99 not found"}},
		{ExplainNode(c, nodeID("d")), []string{"d (zone 3) is up: 0 replicas", "receiving 100 snapshots", "repair queued (range 10): the"}},
		{ExplainNode(c, nodeID("c")), []string{"not eligible for new replicas: it is unreachable", "requests: unknown"}},
		{ExplainNode(c, 99), []string{"node 63 not found"}},
		{ExplainNode(c, nodeID("b")), []string{"replicas: 167% of its fair share", "bytes: balanced only if", "its load moves nothing", "leaders: 1"}},
		{Explain(c, 10), []string{"the node is up, and holds 167% of its fair share"}},
		{Explain(parseCluster(t, "a b c", "a* b c"), 10), []string{"on a: leader"}},
	} {
		all := strings.Join(tc.got, "\n")
		for _, w := range tc.want {
			if !strings.Contains(all, w) {
				t.Errorf("no %q in\n%s", w, all)
			}
		}
	}
	c = parseCluster(t, "a b c d", "a* b d | a* b d | a* b d | a* b d | a* b d | a* b d")
	c.Settings.Paused = map[string]bool{MergeRanges: true}
	plan := MakePlan(c)
	if len(plan.Steps) == 0 {
		t.Fatalf("nothing is planned for an empty node; refused:\n%s", refusals(plan))
	}
	s := plan.Steps[0]
	if all := strings.Join(Explain(c, s.Range), "\n"); !strings.Contains(all, "next: range") || !strings.Contains(all, "to c") {
		t.Errorf("%v is not explained:\n%s", s, all)
	}
	if all := strings.Join(ExplainNode(c, nodeID("c")), "\n"); !strings.Contains(all, "next: range") {
		t.Errorf("the node that gets it does not say so:\n%s", all)
	}
	var none ids.RangeID
	if len(Explain(c, none)) != 1 {
		t.Error("range 0 is explained")
	}
}

// TestSpareWhileVotersChange: a dead voter is being replaced. Until the change is complete, the range also
// needs a majority of the old voters. No other old voter may fail meanwhile.
func TestSpareWhileVotersChange(t *testing.T) {
	live := func(n ids.NodeID) bool { return n != 9 }
	d := &ids.Descriptor{ID: 3, Replicas: []ids.ReplicaDesc{{Node: 1, Replica: 1}, {Node: 2, Replica: 2}, {Node: 3, Replica: 4}}}
	if spare, after := Spare(d, live); spare != 1 || after != 1 {
		t.Errorf("three live voters: %d, %d", spare, after)
	}
	d.Replicas = append(d.Replicas, ids.ReplicaDesc{Node: 9, Replica: 3, Leaving: true})
	if spare, after := Spare(d, live); spare != 0 || after != 1 {
		t.Errorf("one of them replaces a dead one: %d, %d", spare, after)
	}
	d.Replicas[3].Node = 4
	if spare, _ := Spare(d, live); spare != 1 {
		t.Errorf("one of them replaces a live one: %d", spare)
	}
}

// TestReasonsForNewNodes: the reason for a new replica is true of the cluster as the operator sees it.
func TestReasonsForNewNodes(t *testing.T) {
	old := strings.Repeat("a* b c | ", 11) + "a* b c"
	even := strings.Repeat("a* b c | a b* d | a c* d | b c d* | ", 3) + "a* b d | a c* d | b* c d"
	for _, tc := range []struct {
		nodes, ranges string
		set           func(c *Cluster)
		want          string
	}{
		{"a b c d", old, func(*Cluster) {}, " d, which evens out replicas by disk size"},
		{"a b c d", even, func(c *Cluster) { c.Nodes[3].CapacityBytes *= 4 }, " d, which evens out replicas by disk size"},
		{"a b c d e", old, func(c *Cluster) { c.Settings.FollowMembers = true }, "the range has 3 of 5 voters"},
		{"a b c d e", "a* b c", func(c *Cluster) {
			c.Ranges[0].Desc.ID, c.Ranges[0].Desc.Span = ids.PlacementRange, ids.Span{}
		}, "the placement group has 3 of 5 voters"},
	} {
		c := parseCluster(t, tc.nodes, tc.ranges)
		tc.set(c)
		var reasons []string
		for _, s := range MakePlan(c).Steps {
			if s.Kind == AddLearner {
				reasons = append(reasons, s.Reason)
			}
		}
		if len(reasons) == 0 || !strings.HasSuffix(reasons[0], tc.want) {
			t.Errorf("got %q, want %q", reasons, tc.want)
		}
	}
}

// TestExplainQueued: a range that has to change is never said to have nothing ahead, and a wait is no obstacle.
func TestExplainQueued(t *testing.T) {
	for _, tc := range []struct{ nodes, want string }{
		{"a b c d", "next: nothing$"},
		{"a b c:leaving d:taking", "decommission queued.*next: the (range is queued|move continues)"},
		{"a b c:leaving d:full", "decommission blocked.*next: nothing while the range is blocked$"},
		{"a/z1 b/z1 c/z2 d/z3:taking", "next: the (range is queued|move continues)"},
	} {
		got := strings.Join(Explain(parseCluster(t, tc.nodes, "a* b c"), 10), "; ")
		if !regexp.MustCompile(tc.want).MatchString(got) {
			t.Errorf("%s: got %q, want %s", tc.nodes, got, tc.want)
		}
	}
}

// TestExplainPeers: all nodes of a group count the same peers, also while one of them is leaving.
func TestExplainPeers(t *testing.T) {
	c := parseCluster(t, "a/z1 b/z1 c/z1:leaving d/z1 e/z2", "a* b c")
	c.Settings.Rules = rule.NewSet(&rule.Rule{Require: []string{"zone=z1"}})
	for _, name := range []string{"a", "c"} {
		lines := ExplainNode(c, nodeID(name))
		if !strings.HasSuffix(lines[0], ": 1 replica") || !strings.Contains(lines[1], "rules allow (3)") {
			t.Errorf("%s: %q", name, lines)
		}
	}
}
