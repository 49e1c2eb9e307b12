package balancer

import "testing"

func TestFatalPairs(t *testing.T) {
	for _, tc := range []struct {
		name, nodes, ranges string
		fatal, all          int
	}{
		{"disjoint copysets", "a b c d e f", "a* b c | d* e f | a b c*", 6, 15},
		{"overlapping copysets", "a b c d e f", "a* b c | b* c d", 5, 15},
		{"a learner has no vote", "a b c d", "a* b c d+", 3, 6},
		{"five voters survive any pair", "a b c d e f", "a* b c d e", 0, 15},
		{"a single voter is fatal with any other node", "a b c d", "a*", 3, 6},
		{"a voter on a removed node is lost already", "a b c:gone d e", "a* b c", 5, 6},
		{"an unreachable node changes nothing", "a b c:silent d", "a* b c", 3, 6},
	} {
		if fatal, all := FatalPairs(parseCluster(t, tc.nodes, tc.ranges)); fatal != tc.fatal || all != tc.all {
			t.Errorf("%s: %d of %d pairs are fatal, want %d of %d", tc.name, fatal, all, tc.fatal, tc.all)
		}
	}
}
