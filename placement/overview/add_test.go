package overview

import (
	"testing"

	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

func TestVerdictFollowsAdditions(t *testing.T) {
	out := &pontoonpb.OverviewResponse{Verdict: allWell}
	for _, step := range []struct {
		added *pontoonpb.Problem
		want  string
	}{
		{problem.NotReady.New("a"), "No problems, but 1 warning."},
		{problem.NotReady.New("b"), "No problems, but 2 warnings."},
		{problem.PlannerFailed.New("c"), "1 problem"},
		{problem.NotReady.New("d"), "1 problem"},
	} {
		if Add(out, step.added); out.Verdict != step.want {
			t.Errorf("after %q: got %q, want %q", step.added.Text, out.Verdict, step.want)
		}
	}
}
