package admincmd

import (
	"testing"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// TestJobBetweenSteps: a job is said to wait only if the plan says so of its range.
func TestJobBetweenSteps(t *testing.T) {
	for want, p := range map[string]*pontoonpb.PlanReply{
		"between steps":  {Refusals: []*pontoonpb.PlanStep{{Reason: "about a node"}, {RangeId: 4, Reason: "about another range"}}},
		"next: promote":  {Steps: []*pontoonpb.PlanStep{{RangeId: 3, Kind: "promote"}}},
		"waiting for n4": {Refusals: []*pontoonpb.PlanStep{{RangeId: 3, Reason: "waiting for n4"}}},
	} {
		if got := newJobView(&cli.Conn{}, &pontoonpb.JobRecord{Kind: "move", RangeId: 3}, p).Now; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
