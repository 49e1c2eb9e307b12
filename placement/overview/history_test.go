package overview

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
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

// TestWorseProblemEndsNone: a problem that a worse one replaces has not recovered. It ends once both are over.
func TestWorseProblemEndsNone(t *testing.T) {
	const nodes = "n1\nn2\nn3\nn4\nn5\n"
	down := func(s *State, nodes ...int) {
		for _, n := range nodes {
			s.Cluster.Nodes[n-1].Live = false
		}
	}
	loseQuorum := func(s *State) { down(s, 2, 3) }
	dropVoter := func(s *State) {
		d := s.Cluster.Ranges[len(s.Cluster.Ranges)-1].Desc
		d.Replicas = d.Replicas[:2]
	}
	link := &pontoonpb.LinkReport{Node: 4, BrokenMs: 9000}
	for name, tc := range map[string]struct {
		kind        string
		bad, worsen func(*State)
	}{
		"one zone, then no quorum": {problem.DomainFatal.Name, func(s *State) {
			s.Cluster.Settings.SpreadBy = []string{"zone"}
			for i, zone := range []string{"a", "a", "b", "c", "c"} {
				s.Cluster.Nodes[i].Labels = map[string]string{"zone": zone}
			}
		}, loseQuorum},
		"no margin, then no quorum":        {problem.NoMargin.Name, func(s *State) { down(s, 3) }, loseQuorum},
		"under-replicated, then no quorum": {problem.FewReplicas.Name, dropVoter, loseQuorum},
		"no leader, then no quorum": {problem.Leaderless.Name, func(s *State) {
			s.Cluster.Ranges[len(s.Cluster.Ranges)-1].Leader = 0
			s.Leaderless = map[ids.RangeID]time.Duration{3: testNow}
		}, loseQuorum},
		"a broken link, then its other end stops": {problem.LinkBroken.Name, func(s *State) {
			s.Broken = map[ids.NodeID][]*pontoonpb.LinkReport{1: {link}}
			s.Nodes[0].Report = &pontoonpb.NodeReport{Links: s.Broken[1]}
		}, func(s *State) { down(s, 4) }},
	} {
		h, now := &History{}, testNow
		var got []string
		for phase, changes := range [][]func(*State){{tc.bad}, {tc.bad, tc.worsen}, nil} {
			for range 2 { // long enough for an event
				s := parseState(t, nodes+"range 3 - max n1* n2 n3")
				now += time.Minute
				s.Cluster.Now = now
				for _, change := range changes {
					change(s)
				}
				for _, e := range h.Update(s, time.Now()) {
					if e.Kind == tc.kind {
						got = append(got, fmt.Sprintf("phase %d ended %v", phase, e.Ended))
					}
				}
			}
		}
		if want := []string{"phase 0 ended false", "phase 2 ended true"}; !slices.Equal(got, want) {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}
}

// TestStallsAreNoOutage: a node that keeps reporting has no outage, even if each plan finds it stalled. A real outage is
// dated from the last report.
func TestStallsAreNoOutage(t *testing.T) {
	h, start := &History{}, time.Now()
	var got []string
	for second := range time.Duration(30) {
		s := parseState(t, "n1\nn2\nn3\nrange 3 - max n1* n2 n3")
		s.Cluster.Now += second * time.Second
		s.Cluster.Nodes[2].Live = false
		lastReport := min(second-second%2, 20)
		s.Nodes[2].Report, s.Nodes[2].Silent = &pontoonpb.NodeReport{}, (second-lastReport)*time.Second+time.Millisecond
		for _, e := range h.Update(s, start.Add(second*time.Second)) {
			if e.Kind == problem.NodeSilent.Name {
				got = append(got, time.UnixMilli(e.TimeUnixMs).Sub(start).Round(time.Second).String())
			}
		}
	}
	if !slices.Equal(got, []string{"20s"}) {
		t.Errorf("outages began after %q, want one after 20s", got)
	}
}
