package balancer

import (
	"slices"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// members is parseCluster for a cluster whose replication factor follows its members. The nodes named in
// joined came by --join, and those in learners are learners.
func members(t *testing.T, nodes, ranges, joined, learners string) *Cluster {
	t.Helper()
	c := parseCluster(t, nodes, ranges)
	c.Settings = Settings{FollowMembers: true, Paused: map[string]bool{Hot: true, Leaders: true, MergeRanges: true}}
	for i := range c.Nodes {
		switch n := &c.Nodes[i]; {
		case strings.Contains(joined, n.Name):
			n.Labels = map[string]string{ids.JoinedLabel: "true"}
		case strings.Contains(learners, n.Name):
			n.Labels = map[string]string{ids.LearnerLabel: "true"}
		}
	}
	return c
}

// TestVoters checks the tables in docs/operate/rebalancing.md.
func TestVoters(t *testing.T) {
	for _, tc := range []struct {
		nodes, joined, learners string
		replicas                int
		earlier                 bool // the cluster is from an earlier release
		ranges, placement       int
	}{
		{nodes: "a", ranges: 1, placement: 1},
		{nodes: "a b", ranges: 2, placement: 2},
		{nodes: "a b c", ranges: 3, placement: 3},
		{nodes: "a b c d", ranges: 4, placement: 4},
		{nodes: "a b c d e", ranges: 5, placement: 5},
		{nodes: "a b c d e f g", ranges: 5, placement: 5},
		{nodes: "a b c d e:lost", ranges: 5, placement: 5},
		{nodes: "a b c d:draining e:leaving f:gone g:expected", ranges: 4, placement: 4},
		{nodes: "a b", learners: "b", ranges: 1, placement: 1},
		{nodes: "a b", joined: "b", ranges: 1, placement: 1},
		{nodes: "a b c", joined: "b c", ranges: 3, placement: 3},
		{nodes: "a b c d e", joined: "d e", ranges: 3, placement: 5},
		{nodes: "a b c d:gone e f", joined: "f", ranges: 4, placement: 5},
		{nodes: "a b c d:gone e f", joined: "f", replicas: 5, ranges: 5, placement: 5},
		{nodes: "a b c d e", replicas: 3, ranges: 3, placement: 5},
		{nodes: "a b c d", replicas: 3, ranges: 3, placement: 3},
		{nodes: "a b", replicas: 3, ranges: 2, placement: 2},
		{nodes: "a b c", replicas: 2, ranges: 2, placement: 3},
		{nodes: "a b c d e f g", replicas: 7, ranges: 7, placement: 5},
		{nodes: "a b", earlier: true, ranges: 1, placement: 1},
		{nodes: "a b c d e", earlier: true, ranges: 3, placement: 5},
		{nodes: "a b c", earlier: true, replicas: 2, ranges: 2, placement: 3},
	} {
		c := members(t, tc.nodes, "a*", tc.joined, tc.learners)
		c.Settings.Replicas, c.Settings.FollowMembers = tc.replicas, !tc.earlier
		if ranges, placement := c.Voters(); ranges != tc.ranges || placement != tc.placement {
			t.Errorf("%+v: got %d and %d", tc, ranges, placement)
		}
	}
}

func TestFollowMembers(t *testing.T) {
	for _, tc := range []struct{ name, nodes, ranges, want string }{
		{"a second member gets a copy", "a b", "a*", "10 add b"},
		{"which votes", "a b", "a* b+", "10 promote b"},
		{"and stays", "a b", "a* b", ""},
		{"a member does not wait for another new one", "a b c d e:silent", "a* b c d+", "10 promote d"},
		{"a removed member lowers the factor", "a b c d e:leaving", "a* b c d e", "10 remove -e"},
		{"a lost one does not", "a b c d e:lost", "a* b c d e", ""},
		{"unless fewer voters tolerate more", "a b c d:lost", "a* b c d", "10 remove -d"},
		{"a repair does not wait for an unreachable node", "a b c d e:gone f:silent g", "a* b c d e f-", "10 remove -f"},
		{"unless no other can take the replica", "a b c d e:gone f:silent", "a* b c d e f-", ""},
		{"a sixth member replaces a lost one", "a b c d e:lost f", "a* b c d e", "10 add f"},
	} {
		c := members(t, tc.nodes, tc.ranges, "", "")
		quiet(c)
		if plan := MakePlan(c); script(plan) != tc.want {
			t.Errorf("%s: planned %q, want %q\n%s", tc.name, script(plan), tc.want, refusals(plan))
		}
	}
}

// TestSeeding: a node that needs every range gets many tiny ones at once, and few large ones.
func TestSeeding(t *testing.T) {
	for _, learner := range []string{"", "b"} {
		for size, want := range map[uint64]int{0: 64, 32 << 20: 4} {
			c := members(t, "a b", strings.Repeat("a* | ", 99)+"a*", "", learner)
			for i := range c.Ranges {
				c.Ranges[i].Bytes = size
			}
			if got := len(MakePlan(c).Steps); got != want {
				t.Errorf("learner %q, ranges of %d bytes: %d copies begin, want %d", learner, size, got, want)
			}
		}
	}
}

// TestStandbyGetsEverything: neither its share, a pending merge nor an unreachable voter keeps a range from a
// learner, and it gets the placement group.
func TestStandbyGetsEverything(t *testing.T) {
	c := members(t, "a b c d e:silent f", "a* b c d e | a* b c f+ | b* c d | b* c d | c* d e", "d e", "f")
	c.Settings.Paused[MergeRanges] = false
	c.Ranges[0].Desc.ID, c.Ranges[0].Desc.Span = ids.PlacementRange, ids.Span{}
	c.Ranges[2].Bytes, c.Ranges[3].Bytes = 1<<20, 1<<20
	var got []ids.RangeID
	for _, s := range MakePlan(c).Steps {
		if s.Kind == AddLearner && s.Node == nodeID("f") {
			got = append(got, s.Range)
		}
	}
	if want := []ids.RangeID{ids.PlacementRange, 12, 13, 14}; !slices.Equal(got, want) {
		t.Errorf("the learner gets ranges %v, want %v", got, want)
	}
}

func TestPending(t *testing.T) {
	for _, tc := range []struct {
		name, nodes, ranges, learners string
		want                          int // for node d
	}{
		{"a learner needs every range", "a b c d", "a* b c | a* b c d- | a* b c d+", "d", 2},
		{"unless a large cluster does not fit", "a b c d:full e f g", "a* b c e f", "d", 0},
		{"a small one has to", "a b c d:full", "a* b c", "d", 1},
		{"a member needs its votes", "a b c d", "a* b c | a* b c d+ | a* b c d", "", 2},
		{"and those of other new members", "a b c d e", "a* b c d e+", "", 1},
		{"but not of unreachable ones", "a b c d e:silent", "a* b c d", "", 0},
		{"a range without a quorum cannot be helped", "a b:silent c:silent d", "a* b c", "", 0},
		{"a sixth member implies nothing", "a b c d e f", "a* b c e f", "", 0},
		{"unless it replaces a removed one", "a b c d e f:gone", "a* b c e f", "", 1},
	} {
		got, reason := Pending(members(t, tc.nodes, tc.ranges, "", tc.learners), nodeID("d"))
		if got != tc.want || (reason == "") != (got == 0) {
			t.Errorf("%s: %d ranges pending (%s), want %d", tc.name, got, reason, tc.want)
		}
	}
	for nodes, want := range map[string]int{"a b c d e": 1, "a b c d e:silent": 0} {
		c := members(t, nodes, "a* b c d+", "d e", "")
		c.Settings.Replicas = 5
		if got, _ := Pending(c, nodeID("d")); got != want {
			t.Errorf("%s, and two voters are added together: %d ranges pending, want %d", nodes, got, want)
		}
	}
	c := members(t, "a b", "a*", "", "")
	c.Settings.Paused[Repair] = true
	if _, reason := Pending(c, nodeID("b")); !strings.Contains(reason, "balance resume") {
		t.Errorf("repair is paused, and the reason is %q", reason)
	}
}
