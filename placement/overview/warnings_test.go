package overview

import (
	"slices"
	"strings"
	"time"

	"fmt"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/rule"
)

func TestDiskWarning(t *testing.T) {
	const warned = "disk nearly full: n3 %d%% (above %d%%, a node receives no new replicas)"
	for _, tc := range []struct {
		node          string
		free          uint64 // of 100 bytes
		freeMin       float64
		want, verdict string
	}{
		{"n3", 16, 0, "", "All is well."},
		{"n3", 15, 0, fmt.Sprintf(warned, 85, 90), "No problems, but a disk is nearly full."},
		{"n3", 9, 0.02, fmt.Sprintf(warned, 91, 98), "No problems, but a disk is nearly full."},
		{"n3", 29, 0.3, fmt.Sprintf(warned, 71, 70), "No problems, but a disk is nearly full."},
		{"n3 draining", 15, 0, fmt.Sprintf(warned, 85, 90), "1 problem"},
		{"n3 full", 1, 0, "", "1 problem"},
		{"n3 gone", 1, 0, "", "All is well."},
	} {
		s := parseState(t, "n1\nn2\n"+tc.node+"\nn4\nrange 3 a z n1* n2 n4")
		s.Cluster.Nodes[2].CapacityBytes, s.Cluster.Nodes[2].FreeBytes = 100, tc.free
		s.Cluster.Settings.FreeMin = tc.freeMin
		o, got := Make(s, nil), ""
		for _, w := range o.Warnings {
			got += w.Text
		}
		if got != tc.want || o.Verdict != tc.verdict || o.Nodes[2].NearlyFull != (tc.want != "") || o.Nodes[0].NearlyFull {
			t.Errorf("%+v: warning %q, verdict %q, nodes %v", tc, got, o.Verdict, o.Nodes)
		}
	}
}

func TestFullNode(t *testing.T) {
	const nodes = "n1 full\nn2\nn3\nn4 zone=x\n"
	for _, tc := range []struct {
		ranges, forbid, text string
		severe, stuck        bool
	}{
		{"range 3 - max n2* n3 n4", "zone=y", "no range with data has a replica on it", false, false},
		{"range 3 - a n2* n3 n4\nrange 4 a max n1 n2* n3", "zone=y", "1 range with a replica on it cannot accept more data: 4", true, false},
		{"range 3 - max n1 n2* n3", "zone=x", "1 range", true, true},
	} {
		s := parseState(t, nodes+tc.ranges)
		s.Cluster.Settings.Rules = rule.NewSet(&rule.Rule{Forbid: []string{tc.forbid}})
		if p := Problems(s)[0]; !strings.Contains(p.Text, tc.text) || p.Severe != tc.severe ||
			strings.Contains(p.Remedy, "add a node") != tc.stuck {
			t.Errorf("%+v: %v", tc, p)
		}
	}
}

// TestLeavingZoneRemedy: waiting helps only if three zones will remain.
func TestLeavingZoneRemedy(t *testing.T) {
	for state, want := range map[string]string{"": "wait until", " leaving": "add nodes in a third zone, or cancel"} {
		s := parseState(t, "n1 zone=a\nn2 zone=a\nn3 zone=b\nn4 zone=c"+state+"\nrange 3 - max n1* n2 n3")
		s.Work.Replicas = 1
		if got := s.view().domainWarnings(); len(got) != 1 || !strings.HasPrefix(got[0].Remedy, want) {
			t.Errorf("n4%s: %v, want %q", state, got, want)
		}
	}
}

func TestRuleAndLabelEvents(t *testing.T) {
	var h History
	var got []string
	for _, n3 := range []string{"n3\nsingle a", "n3 zone=c\nsingle a", "n3 zone=c\nsingle b", "n3 zone=c\nsingle b"} {
		for _, e := range h.Update(parseState(t, "n1\nn2\n"+n3), time.Now()) {
			got = append(got, e.Text)
		}
	}
	want := []string{
		"n1 is the placement leader", "the labels of n3 changed from none to zone=c",
		`the placement rule for "b" was set: 1 replica`, `the placement rule for "a" was removed`,
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
