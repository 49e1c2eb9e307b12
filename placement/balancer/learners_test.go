package balancer

import (
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestLearners: a node that was added as a learner gets copies, and none of them votes until it is promoted.
func TestLearners(t *testing.T) {
	silent := func(d time.Duration) func(n *Node) { return func(n *Node) { n.Live, n.Silent = false, d } }
	for _, tc := range []struct {
		name, ranges, want, refused string
		set                         func(learner *Node)
	}{
		{"it gets a copy of each range", "a* b c | a b* c", "10 add d; 11 add d", "", nil},
		{"which stays a learner", "a* b c d+ | a b* c d+", "", "", nil},
		{"and is waited for", "a* b c d- | a b* c d+", "", "1 replicas of the learner are not", nil},
		{"a silent learner is waited for", "a* b c d+", "", "the learner is unreachable", silent(time.Second)},
		{"one that is lost is not", "a* b c d+", "10 remove -d", "", silent(24 * time.Hour)},
		{"one that leaves loses its copies", "a* b c d+", "10 remove -d", "", func(n *Node) {
			n.State = Leaving
		}},
		{"a nearly full disk", "a* b c", "", "the learner's disk is nearly full", func(n *Node) {
			n.CapacityBytes, n.FreeBytes = 1<<30, 1<<20
		}},
	} {
		c := parseCluster(t, "a b c d", tc.ranges)
		c.Settings.Paused = map[string]bool{Hot: true, Leaders: true, MergeRanges: true}
		c.Nodes[3].Labels = map[string]string{ids.LearnerLabel: "true"}
		if tc.set != nil {
			tc.set(&c.Nodes[3])
		}
		plan := MakePlan(c)
		if got := script(plan); got != tc.want {
			t.Errorf("%s: planned %q, want %q\n%s", tc.name, got, tc.want, refusals(plan))
		}
		if !strings.Contains(refusals(plan), tc.refused) {
			t.Errorf("%s: %q is not among the refusals:\n%s", tc.name, tc.refused, refusals(plan))
		}
	}
}

// TestLearnersVote: a learner replaces no voter that is lost. After its promotion it does.
func TestLearnersVote(t *testing.T) {
	c := parseCluster(t, "a b c:lost d", "a* b c d+")
	quiet(c)
	c.Nodes[3].Labels = map[string]string{ids.LearnerLabel: "true"}
	if got := script(MakePlan(c)); got != "" {
		t.Errorf("planned %q for a learner", got)
	}
	c.Nodes[3].Labels = nil
	if got := script(MakePlan(c)); got != "10 promote d -c" {
		t.Errorf("planned %q after the promotion", got)
	}
}

// TestLearnersAndMerges: ranges with a copy on a learner cannot be merged, and the refusal says why.
func TestLearnersAndMerges(t *testing.T) {
	c := parseCluster(t, "a b c d", "a* b c d+ | a* b c d+")
	c.Settings.Paused = map[string]bool{Replicas: true, Hot: true, Leaders: true}
	c.Nodes[3].Labels = map[string]string{ids.LearnerLabel: "true"}
	for i := range c.Ranges {
		c.Ranges[i].Bytes = 1 << 20
	}
	if plan := MakePlan(c); script(plan) != "" || !strings.Contains(refusals(plan), "promoted or removed") {
		t.Errorf("planned %q, refused %q", script(plan), refusals(plan))
	}
}

func TestLearnerIsNotCalledDraining(t *testing.T) {
	c := parseCluster(t, "a b c d", "a* b c d+")
	c.Nodes[2].State = Draining
	c.Nodes[3].Labels = map[string]string{ids.LearnerLabel: "true"}
	for i, want := range map[int]string{2: "c is draining", 3: "d is a learner"} {
		if got := ExplainNode(c, c.Nodes[i].ID)[0]; !strings.HasPrefix(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
