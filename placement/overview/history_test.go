package overview

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// TestStoppingEndsNoProblem: the problems of a node do not end because it has become unreachable.
func TestStoppingEndsNoProblem(t *testing.T) {
	for phases, want := range map[string][]string{
		"drained,drained down":              nil,
		"drained,drained down,drained,well": {"n3 is reachable again", "n3 is back in service"},
		"drained,drained down,down":         {"n3 is no longer drained"},
		"drained,leaving":                   nil,
		"full,down":                         nil,
		"full,well":                         {"n3 accepts writes again"},
	} {
		h, now := &History{}, testNow
		var got []string
		for phase := range strings.SplitSeq(phases, ",") {
			for range 2 { // long enough for an event
				s := parseState(t, "n1\nn2\nn3\nn4\nrange 3 - max n1* n2 n4")
				now += time.Minute
				s.Cluster.Now = now
				n3 := &s.Cluster.Nodes[2]
				n3.Live = !strings.HasSuffix(phase, "down")
				s.Nodes[2].Report = &pontoonpb.NodeReport{Full: phase == "full"}
				if strings.HasPrefix(phase, "drained") {
					n3.State = balancer.Draining
				} else if phase == "leaving" {
					n3.State = balancer.Leaving
				}
				for _, e := range h.Update(s, time.Now()) {
					if text, _, _ := strings.Cut(e.Text, ","); e.Ended && e.Node == 3 {
						got = append(got, text)
					}
				}
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s: got %q, want %q", phases, got, want)
		}
	}
}
