package placement

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// TestPreviewsAreBounded: beyond the limit, previews fail at once, and other calls are still served.
func TestPreviewsAreBounded(t *testing.T) { synctest.Test(t, previewsAreBounded) }

func previewsAreBounded(t *testing.T) {
	n := newCluster(t, 1, ProofLease).nodes[0]
	n.take(t, 1)
	s, release := n.service, make(chan struct{})
	for range previewsMax {
		if err := s.calls.preview(func() { <-release }); err != nil {
			t.Fatal(err)
		}
	}
	ask := func(q *pontoonpb.PlanQuery) error {
		answer := make(chan error, 1)
		s.call(&pontoonpb.PlacementCall{Kind: &pontoonpb.PlacementCall_Plan{Plan: q}}, func(_ *pontoonpb.PlacementReply, err error) { answer <- err })
		return <-answer
	}
	settings := []*pontoonpb.SettingRecord{{Name: setting.Balance}}
	previews := []*pontoonpb.PlanQuery{
		{Suppose: &pontoonpb.SetNodeState{Node: 1}}, {SupposeSettings: settings}, {Rules: &pontoonpb.RuleQuery{Suppose: settings}},
	}
	for _, q := range append(previews, &pontoonpb.PlanQuery{}) {
		if err := ask(q); errors.Is(err, errPreviewsBusy) != slices.Contains(previews, q) {
			t.Errorf("%v: %v", q, err)
		}
	}
	close(release)
	s.calls.done.Wait()
	if err := ask(previews[0]); errors.Is(err, errPreviewsBusy) {
		t.Errorf("after the others have ended: %v", err)
	}
}
