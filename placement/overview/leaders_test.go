package overview

import (
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/placement/balancer"
)

func TestLeadersOfRangesElsewhere(t *testing.T) {
	s := parseState(t, "n1\nn2\nn3\nn4\nrange 3 - a n1* n2 n3\nrange 4 a max n2* n3 n4")
	const want = "colocated on n1 where possible: it leads 1 of 2 ranges (fixed leader policy)"
	if got := Make(s, nil).Leaders.GetText(); got != want {
		t.Errorf("%q, not %q", got, want)
	}
}

func TestLeaders(t *testing.T) {
	for _, tc := range []struct {
		set  balancer.Settings
		text string
		news string // if leaders were elsewhere before
	}{
		{balancer.Settings{LeaderPolicy: balancer.LeadersGathered}, "colocated on n1 (fixed leader policy)",
			"leaders are colocated on one node"},
		{balancer.Settings{LeaderPolicy: balancer.LeadersSpread}, "spread (fixed leader policy)",
			"leaders are spread across nodes"},
		{balancer.Settings{LeaderPolicy: balancer.LeadersGathered, Automatic: true, Why: "all is calm"},
			"colocated on n1, which uses 12% CPU (automatic)",
			"leaders are colocated on one node, because all is calm"},
		{balancer.Settings{LeaderPolicy: balancer.LeadersSpread, Automatic: true, Why: "n1 used 85 % of it"},
			"spread, because n1 used 85 % of it (automatic)",
			"leaders are spread across nodes, because n1 used 85 % of it"},
	} {
		s := parseState(t, "n1\nn2\nn3\nrange 3 - max n1* n2 n3")
		s.Cluster.Nodes[0].CPUs, s.Cluster.Nodes[0].UsedCPUs = 0.5, 0.06
		s.Cluster.Settings = tc.set
		if got := Make(s, nil).Leaders.GetText(); got != tc.text {
			t.Errorf("%q, not %q", got, tc.text)
		}
		h := &History{}
		s.Cluster.Settings.LeaderPolicy = 1 - tc.set.LeaderPolicy
		h.Update(s, time.Now())
		s.Cluster.Settings.LeaderPolicy = tc.set.LeaderPolicy
		if news := h.Update(s, time.Now()); len(news) != 1 || news[0].Text != tc.news {
			t.Errorf("events: %v, not %q", news, tc.news)
		}
		if news := h.Update(s, time.Now()); len(news) > 0 {
			t.Errorf("without a change: %v", news)
		}
		if s.Leader = 0; Make(s, nil).Leaders != nil {
			t.Error("without a placement leader it is known where leaders belong")
		}
	}
}
