package admincmd

import (
	"regexp"
	"testing"
)

func TestListsShowSlowNode(t *testing.T) {
	c := newFakeCluster()
	n2 := c.nodes[1]
	n2.Slow, n2.UsedCpus, n2.ResponseUs = "response time 400ms", 0.1, 400_000
	got := runLine(t, "node list", c.serve(t))
	if !regexp.MustCompile(`n1 +up .*\nn2 +slow +yes .* 10% +400ms\n`).MatchString(got) {
		t.Error(got)
	}
}
