package agent

import (
	"testing"

	"github.com/pontoon-kv/pontoon/placement/catalog"
)

// TestEngineFormatWaitsForTheUpgrade: a node that a cluster without the baseline keeps waiting leaves its format alone.
func TestEngineFormatWaitsForTheUpgrade(t *testing.T) {
	a := agentWithReplica(t)
	for _, step := range []struct {
		features []string
		format   byte
	}{{[]string{catalog.FeatureHolds}, 1}, {catalog.Baseline(), 3}} {
		features := step.features
		a.features.Store(&features)
		a.upgradeEngine()
		if format, _, err := a.engine.GetNodeValue("format"); err != nil || format[0] != step.format {
			t.Errorf("with %q the format is %v: %v", features, format, err)
		}
	}
}
