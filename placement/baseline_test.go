package placement

import (
	"slices"
	"testing"

	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/sequencer"
	"github.com/pontoon-kv/pontoon/placement/setting"
)

// TestLeaderEnablesBaseline: whichever release a cluster has finalized last, it gets the baseline, and nothing that a
// rollback or a node's disk might not allow.
func TestLeaderEnablesBaseline(t *testing.T) {
	baseline := catalog.Baseline()
	memberList := slices.Index(baseline, catalog.FeatureMemberList)
	for finalized := range len(baseline) + 1 {
		k := catalog.New(catalog.Bootstrap{Nodes: []catalog.Node{{ID: 1, DiskID: 7}}})
		k.Apply(catalog.EncodeSequencer(sequencer.Command{Lease: &sequencer.Lease{Epoch: 1, Holder: 1}}))
		k.Apply(enableCommand(baseline[:finalized]))
		s := &Service{}
		s.mu.catalog = k
		for _, c := range s.foundingLocked() {
			k.Apply(c)
		}

		if !slices.Equal(k.InForce(), baseline) {
			t.Errorf("after %d features, these are in force: %v", finalized, k.InForce())
		}
		value, _ := k.Setting(setting.KubernetesMembers)
		if recorded := len(value) > 0; recorded != (finalized <= memberList) {
			t.Errorf("after %d features, a list of pods may exist: %v", finalized, recorded)
		}
		if again := s.foundingLocked(); len(again) > 0 {
			t.Errorf("after %d features, the leader proposes again: %v", finalized, again)
		}
	}
}
