package placement

import (
	"fmt"

	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// This file is the leader's part in upgrades. catalog/features.go says what waits for their end.

// foundingLocked returns the commands that give a new cluster the defaults and the features of this release.
// They are proposed before the first lease of a sequencer. So no client is served before them, and they are in
// the log, which all replicas have, whatever release has written their first state.
func (s *Service) foundingLocked() []*pontoonpb.PlacementCommand {
	k := s.mu.catalog
	if !k.IsNew() || len(k.Unfinished()) == 0 {
		return nil
	}
	return []*pontoonpb.PlacementCommand{followMembersCommand(), {Kind: &pontoonpb.PlacementCommand_FinishUpgrade{
		FinishUpgrade: &pontoonpb.FinishUpgrade{Features: catalog.Features()}}}}
}

// mayFinish returns an error if an upgrade cannot be finished now.
func (s *Service) mayFinish() error {
	if !s.leads() {
		return s.notLeader()
	}
	if why := s.whyUnfinished(); why != "" {
		return status.Error(codes.FailedPrecondition, "pontoon: "+why)
	}
	return nil
}

// whyUnfinished returns why an upgrade cannot be finished now, and what to do about it. It is empty if all
// nodes have just reported the features of this release.
func (s *Service) whyUnfinished() string {
	s.mu.Lock()
	nodes := s.mu.catalog.Nodes()
	s.mu.Unlock()
	now := s.cfg.Clock.Now()
	s.reports.mu.Lock()
	defer s.reports.mu.Unlock()
	for _, n := range nodes {
		if n.DiskID == 0 || n.State == pontoonpb.NodeState_NODE_GONE {
			continue // it never came, or never comes back
		}
		r := s.reports.nodes[n.ID]
		switch {
		case r == nil || now-r.heard >= silentAfter:
			return fmt.Sprintf(
				"node %v %s is not reporting: start it with this release, or remove it",
				n.ID,
				n.Name,
			)
		case !catalog.KnowsAll(r.report.GetFeatures()):
			return fmt.Sprintf("node %v %s runs an earlier release: upgrade it first", n.ID, n.Name)
		}
	}
	return ""
}
