package placement

import (
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// foundingLocked returns the commands that enable features without finish-upgrade: all of them in a new cluster, which
// also gets this release's defaults, and otherwise the baseline. They are proposed before the first lease of a sequencer.
// So no client is served before them, and they are in the log, which all replicas have, whatever release has written
// their first state.
func (s *Service) foundingLocked() (commands []*pontoonpb.PlacementCommand) {
	k := s.mu.catalog
	if k.IsNew() && len(k.Unfinished()) > 0 {
		follow := catalog.EncodeSetting(setting.Replication, []byte(setting.FollowMembers))
		return append(commands, follow, enableCommand(catalog.Features()))
	}
	if k.HasBaseline() {
		return nil
	}
	if !k.Has(catalog.FeatureMemberList) {
		// Up to 0.5.0, nodes published their pods to Kubernetes without this record, so assume that they did.
		commands = append(commands, catalog.EncodeSetting(setting.KubernetesMembers, []byte(setting.Published)))
	}
	return append(commands, enableCommand(catalog.Baseline()))
}

func enableCommand(features []string) *pontoonpb.PlacementCommand {
	return &pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_FinishUpgrade{
		FinishUpgrade: &pontoonpb.FinishUpgrade{Features: features}}}
}

// requireFeatures is Client.RequireFeatures for the calls that a node of an older release has passed on unchecked.
func (s *Service) requireFeatures(features []string) error {
	if len(features) == 0 {
		return nil
	}
	if !s.leads() { // a follower may not know yet that the upgrade is finished
		return s.notLeader()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return catalog.Check(features, s.mu.catalog.InForce())
}
