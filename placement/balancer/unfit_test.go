package balancer

import "testing"

// TestUnfit has node a slow.
func TestUnfit(t *testing.T) {
	for _, tc := range []struct{ name, nodes, ranges, want string }{
		{"it loses its leaders", "a b c", "a* b c?", "10 lead b"},
		{"it gets none", "a b c", "a b* c? | a b* c? | a b* c?", ""},
		{"it keeps those that no other node can take", "a b c", "a* b? c?", ""},
		{"it takes those of a draining node as a last resort", "a b:draining c", "a b* c?", "10 lead a"},
		{"it still takes part in repairs", "a b c d:lost", "b* c d", "10 add a"},
	} {
		c := parseCluster(t, tc.nodes, tc.ranges)
		c.Nodes[0].Unfit, c.Settings.LeaderPolicy = "is slow", LeadersSpread
		plan := MakePlan(c)
		if got := script(plan); got != tc.want {
			t.Errorf("%s: planned %q, want %q\n%s", tc.name, got, tc.want, refusals(plan))
		}
	}
}
