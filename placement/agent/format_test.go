package agent

import (
	"testing"

	"github.com/pontoon-kv/pontoon/placement/catalog"
)

// TestEngineFormatWaitsForTheUpgrade: the previous release can open the engine until the feature is in force.
func TestEngineFormatWaitsForTheUpgrade(t *testing.T) {
	a := agentWithReplica(t)
	for i, features := range [][]string{{catalog.FeatureHolds, catalog.FeatureReplaced}, {catalog.FeatureBlobFiles}, catalog.Features()} {
		a.features.Store(&features)
		a.upgradeEngine()
		if format, _, err := a.engine.GetNodeValue("format"); err != nil || int(format[0]) != i+1 {
			t.Errorf("with %q the format is %v: %v", features, format, err)
		}
	}
}
