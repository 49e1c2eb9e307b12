package overview

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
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

func TestUpgradeSpaceWarning(t *testing.T) {
	for pendingGiB, warns := range map[uint64]bool{0: false, 30: false, 35: true} {
		s := lackingSpace(t, "n1\nn2\nn3\nrange 3 a z n1* n2 n3", 40)
		s.Nodes[0].Report.PendingReserveBytes = pendingGiB << 30
		found := Make(s, nil).Warnings
		if warned := len(found) == 1 && strings.Contains(found[0].Text, "n1 needs 2.5 GiB more"); warned != warns || !warns && len(found) > 0 {
			t.Errorf("with a cost of %d GiB, the warnings are %v", pendingGiB, found)
		}
	}
}

func TestVerdictOfFullQuota(t *testing.T) {
	s := parseState(t, "n1\nn2\nn3\nrange 3 a z n1* n2 n3")
	s.FullQuotas = []string{"1"}
	if got, want := Make(s, nil).Verdict, "No problems, but 1 warning."; got != want {
		t.Errorf("verdict %q, want %q", got, want)
	}
	if remedy := s.fullQuotas()[0].Remedy; !strings.Contains(remedy, "pontoon tenant set") {
		t.Errorf("the remedy %q does not help a tenant", remedy)
	}
}

// lackingSpace returns a planned state in which n1 has so many percent of its disk free.
func lackingSpace(t *testing.T, text string, free uint64) *State {
	s := parseState(t, text)
	n1 := &s.Cluster.Nodes[0]
	n1.CapacityBytes, n1.FreeBytes, n1.Full = 100<<30, free<<30, s.Nodes[0].Report.GetFull()
	s.Plan = balancer.MakePlan(s.Cluster)
	return s
}

func TestLackOfSpace(t *testing.T) {
	const rest = "\nn2\nn3\nn4\nrange 3 - a n2* n3 n4"
	for text, want := range map[string]string{
		"n1 full" + rest: `^n1 is full, but no range with data has a replica on it$`,
		"n1 full" + rest + "\nrange 4 a max n1 n2* n3":     `1 range with a replica on it cannot accept more data: 4; moving 1 replica off it$`,
		"n1" + rest + "\nrange 4 a max n1 n2* n3":          `^n1 is short of disk space \(94% used\); moving 1 replica off it$`,
		"n1" + rest + "\nset paused=repair":                `no replica leaves it while the repair scheduler is paused`,
		"n1\nn2\nn3\nn4 draining\nrange 3 - max n1 n2* n3": `used\); some replicas cannot leave it: no other node`,
	} {
		o := Make(lackingSpace(t, text, 6), nil)
		all := slices.DeleteFunc(slices.Concat(o.Problems, o.Warnings), func(p *pontoonpb.Problem) bool { return p.Node != 1 })
		if len(all) != 1 || !regexp.MustCompile(want).MatchString(all[0].Text) ||
			all[0].Severe != strings.Contains(want, "cannot accept") {
			t.Errorf("%q: got %v, want %s", text, all, want)
		}
	}
}

// TestShortOfSpaceEvents: the shortage is recorded at once, and does not end when the node is full.
func TestShortOfSpaceEvents(t *testing.T) {
	var h History
	var got []string
	for i, free := range []uint64{12, 6, 6, 1, 1, 20} {
		s := lackingSpace(t, "n1"+strings.Repeat(" full", b2i(free == 1))+"\nn2\nn3\nrange 3 - max n1 n2* n3", free)
		s.Cluster.Now += time.Duration(i) * time.Minute
		for _, e := range h.Update(s, time.Now()) {
			got = append(got, fmt.Sprint(i, " ", e.Text))
		}
	}
	want := []string{
		"0 n1 is the placement leader", "1 n1 is short of disk space", "3 n1 is full",
		"5 n1 accepts writes again, after 2m", "5 n1 is no longer short of disk space, after 4m",
	}
	if slices.Sort(got); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestSpareWarning(t *testing.T) {
	const nodes = "n1 zone=a\nn2 zone=a\nn3 zone=a\n"
	for more, want := range map[string]bool{"n4 zone=b\n": true, "n4 zone=a\nn5 zone=b\n": false, "": false} {
		c := parseState(t, nodes+more+"range 3 - max n1* n2 n3").Cluster
		effects := PreviewRules(c, rule.NewSet(&rule.Rule{Prefix: "a", Replicas: 3, Require: []string{"zone=a"}})).Effects
		if strings.Contains(strings.Join(effects, " "), `the rule for "a" has no spare node`) != want {
			t.Errorf("with %q: %q", more, effects)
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

// TestDisplacedWarning: status mentions the rule while its third node cannot take the replica back, but not while the
// replica is about to move or to be removed.
func TestDisplacedWarning(t *testing.T) {
	for _, tc := range []struct {
		voters string
		free   uint64 // percent of n1's disk
		warns  bool
		state  string
	}{
		{"n2* n3 n4", 9, true, "1 range waiting for an eligible node"},
		{"n2* n3 n4", 50, false, "1 range pending"},
		{"n1 n2* n3 n4", 50, false, "1 range pending"},
	} {
		s := lackingSpace(t, "n1 zone=a\nn2 zone=a\nn3 zone=a\nn4 zone=b\nrange 3 - max "+tc.voters, tc.free)
		s.Cluster.Settings.Rules = rule.NewSet(&rule.Rule{Require: []string{"zone=a"}})
		s.Plan = balancer.MakePlan(s.Cluster)
		o := Make(s, nil)
		if got := slices.ContainsFunc(o.Warnings, func(p *pontoonpb.Problem) bool { return p.Kind == problem.RuleDisplaced.Name }); got != tc.warns {
			t.Errorf("%+v: warnings %v", tc, o.Warnings)
		}
		if got := Rules(s.Cluster).Rules[0].State; got != tc.state {
			t.Errorf("%+v: the rule's state is %q", tc, got)
		}
	}
}

// TestStatusSaysThatRuleWithholdsReplicas: n4 is healthy and empty, so the operator has to learn why it is not used.
func TestStatusSaysThatRuleWithholdsReplicas(t *testing.T) {
	const nodes = "n1 zone=a\nn2 zone=a\nn3 zone=a silent=9s\nn4 zone=b\n"
	for _, voters := range []string{"n1* n2", "n1* n2 n3"} {
		for _, fallback := range []bool{false, true} {
			s := parseState(t, nodes+"range 3 - max "+voters)
			s.Cluster.Settings.Rules = rule.NewSet(&rule.Rule{Require: []string{"zone=a"}, Fallback: fallback})
			if got := show(Make(s, nil)); strings.Contains(got, "placement rules exclude") == fallback {
				t.Errorf("voters %s, fallback %v:\n%s", voters, fallback, got)
			}
		}
	}
}

func TestSettingEvents(t *testing.T) {
	var h History
	var got []string
	for _, stored := range []string{`{"stepsMax":7}`, `{"stepsMax":9}`, `{"stepsMax":9}`} {
		s := parseState(t, "n1\nn2\nn3")
		s.Settings = map[string][]byte{"balance": []byte(stored)}
		for _, e := range h.Update(s, time.Now()) {
			got = append(got, e.Text)
		}
	}
	if want := []string{"n1 is the placement leader", "stepsMax changed from 7 to 9"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
