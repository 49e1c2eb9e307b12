package balancer

import "testing"

func TestRepairs(t *testing.T) {
	for _, tc := range []struct {
		name, nodes, ranges, paused string
		active, blocked             int
	}{
		{name: "healthy", nodes: "a b c d", ranges: "a* b c"},
		{name: "rebalancing", nodes: "a b c d", ranges: "a* b c d-"},
		{name: "decommission", nodes: "a b c:leaving d", ranges: "a* b c"},
		{name: "restarting voter", nodes: "a b c:silent d", ranges: "a* b c"},
		{name: "no node could take a replacement", nodes: "a b c:lost", ranges: "a* b c"},
		{name: "queued, copying and copied", nodes: "a b c:gone d", ranges: "a* b c | a* b c d- | a* b c d+ | a* b d", active: 3},
		{name: "too few voters", nodes: "a b c", ranges: "a* | a* b", active: 2},
		{name: "surplus lost voter", nodes: "a b c d:lost", ranges: "a* b c d", active: 1},
		{name: "no quorum", nodes: "a b:silent c:gone d e", ranges: "a* b c", blocked: 1},
		{name: "full target", nodes: "a b c:gone d:full", ranges: "a* b c", blocked: 1},
		{name: "drained target", nodes: "a b c:gone d:draining", ranges: "a* b c", blocked: 1},
		{name: "unreachable target", nodes: "a b c:gone d:silent", ranges: "a* b c d-", blocked: 1},
		{name: "one target of two", nodes: "a b c:silent", ranges: "a* b+", blocked: 1},
		{name: "paused repair", nodes: "a b c:gone d", ranges: "a* b c | a* b c d-", paused: Repair, active: 1, blocked: 1},
		{name: "paused promotion", nodes: "a b c:gone d", ranges: "a* b c d+", paused: Finish, blocked: 1},
	} {
		c := parseCluster(t, tc.nodes, tc.ranges)
		c.Settings.Paused = map[string]bool{tc.paused: true}
		if active, blocked := Repairs(c); active != tc.active || blocked != tc.blocked {
			t.Errorf("%s: %d active and %d blocked, want %d and %d", tc.name, active, blocked, tc.active, tc.blocked)
		}
	}
}
