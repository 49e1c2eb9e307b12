package catalog

import (
	"slices"
	"testing"

	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// TestRetentionWaitsForUpgrade: nodes of the previous release would compact by their flags. A removal is harmless.
func TestRetentionWaitsForUpgrade(t *testing.T) {
	for value, want := range map[string]bool{"{}": true, "": false} {
		put := &pontoonpb.SettingRecord{Name: setting.Retention, Value: []byte(value)}
		required := Required(&pontoonpb.PlacementCall{Kind: &pontoonpb.PlacementCall_PutSetting{PutSetting: put}})
		if slices.Contains(required, FeatureRetention) != want {
			t.Errorf("%q requires %q", value, required)
		}
	}
}
