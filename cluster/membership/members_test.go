package membership

import (
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// TestNowhereToGo: only if members are silent, the error says to start them.
func TestNowhereToGo(t *testing.T) {
	other := &pontoonpb.NodeStanding{Node: &pontoonpb.NodeRecord{Id: 2}, Live: true}
	p := &pontoonpb.PlanReply{Nodes: []*pontoonpb.NodeStanding{other}}
	if err := nowhereToGo(p); err != nil {
		t.Error(err)
	}
	p.Stuck = []*pontoonpb.PlanStep{{RangeId: 3, Reason: "others catch up"}}
	wantError(t, nowhereToGo(p), "replica of range 3 (others catch up): retry")
	other.Live = false
	wantError(t, nowhereToGo(p), "start the unreachable members")
	p.Shortfall = "not enough disk space"
	wantError(t, nowhereToGo(p), p.Shortfall)
}

func wantError(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want an error with %q", err, text)
	}
}
