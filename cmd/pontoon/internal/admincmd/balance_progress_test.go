package admincmd

import (
	"slices"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

func TestPlanWithoutStepsSaysWhy(t *testing.T) {
	for want, left := range map[string]*pontoonpb.Rebalancing{
		"Next: none\n": nil,
		"Next: none; the steps that are left have started": {LeadersLeft: 2},
		"Next: nothing can start now; 3 replicas left":     {LeadersLeft: 2, ReplicasLeft: 3},
	} {
		var out strings.Builder
		err := newPlanView(&cli.Conn{}, &pontoonpb.PlanReply{Rebalancing: left}).Print(&out, false)
		if err != nil || !strings.Contains(out.String(), want) {
			t.Errorf("got %q, %v, want %q", out.String(), err, want)
		}
	}
}

func TestPinsAreNotInFlight(t *testing.T) {
	o := &pontoonpb.OverviewResponse{Verdict: "All is well.", Jobs: []*pontoonpb.JobRecord{{Id: 1}, {Id: 2, UntilUnix: 1}, {Id: 3, UntilUnix: 1}}}
	var out strings.Builder
	if err := newClusterView(&cli.Conn{}, o).Print(&out, false); err != nil || !strings.Contains(out.String(), "0 steps, 1 job\n") {
		t.Errorf("got %q, %v, want one job in flight", out.String(), err)
	}
}

func TestPlanListsRangesOnce(t *testing.T) {
	p := planView{
		UnderWay: []stepView{{Range: 3}},
		Steps:    []stepView{{Range: 4, To: "n1"}, {Range: 5, To: "n1"}},
		Refusals: []stepView{{Range: 5, To: "n1"}, {Range: 6}, {To: "n1"}, {To: "n2"}, {Range: 3}, {Range: 4, To: "n2"}, {Range: 6}},
	}
	if next, held := p.oncePerRange(); !slices.Equal(next, p.Steps[:1]) || !slices.Equal(held, p.Refusals[:5]) {
		t.Errorf("next %v, held %v", next, held)
	}
}
