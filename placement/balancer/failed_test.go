package balancer

import (
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/placement/inventory"
)

func TestFailedReplicas(t *testing.T) {
	stopped, missing := inventory.Failure{Stopped: true}, inventory.Failure{For: time.Minute}
	for _, tc := range []struct {
		name, nodes, ranges string
		failure             inventory.Failure // of the replica on c
		want                string
		now, after          int // tolerated failures
	}{
		{"stopped", "a b c d", "a* b c", stopped, "10 remove -c", 0, 1},
		{"no spare node", "a b c", "a* b c", stopped, "10 remove -c", 0, 1},
		{"former leader", "a b c", "a b c", stopped, "10 remove -c", 0, 1},
		{"learner", "a b c d", "a* b d c+", stopped, "10 remove -c", 1, 1},
		{"no quorum without it", "a b:silent c d", "a b c", stopped, "", 0, 0},
		{"briefly without space", "a b c d", "a* b c", inventory.Failure{LacksBytes: 1}, "", 0, 0},
		{"long without space", "a b c d", "a* b c", inventory.Failure{LacksBytes: 1, Stopped: true}, "10 remove -c", 0, 1},
		{"without space or quorum", "a b:silent c d", "a* b c", inventory.Failure{LacksBytes: 1, Stopped: true}, "", 0, 0},
		{"another voter lags", "a b c", "a* b? c", stopped, "", 0, 1},
		{"briefly missing", "a b c d", "a* b c", missing, "", 0, 0},
		{"long missing", "a b c d", "a* b c", inventory.Failure{For: time.Hour}, "10 remove -c", 0, 1},
		{"gets no leadership", "a:draining b c", "a* b? c", missing, "", 0, 0},
		{"blocks a decommission", "a b:leaving c", "a* b c", missing, "", 0, 0},
	} {
		c := parseCluster(t, tc.nodes, tc.ranges)
		quiet(c)
		tc.failure.Node = nodeID("c")
		c.Ranges[0].Failed = inventory.Failures{tc.failure}
		if got := script(MakePlan(c)); got != tc.want {
			t.Errorf("%s: planned %q, want %q", tc.name, got, tc.want)
		}
		explained := strings.Join(Explain(c, c.Ranges[0].Desc.ID), "\n")
		namesSpace := strings.Contains(explained, "on c: failed, without the disk space")
		if !strings.Contains(explained, "on c: failed") || namesSpace != (tc.failure.LacksBytes > 0) {
			t.Errorf("%s: the explanation is:\n%s", tc.name, explained)
		}
		if after, now := Tolerance(Outcome(c)).Nodes, Tolerance(c).Nodes; now != tc.now || after != tc.after {
			t.Errorf("%s: tolerates %d failures now and %d afterwards, want %d and %d", tc.name, now, after, tc.now, tc.after)
		}
	}
}
