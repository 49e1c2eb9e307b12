package control

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/internal/space"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// This file decides whether an upgrade can be finished. catalog/features.go says what waits for that.

// release is what a node has last said about its binary.
type release struct {
	features []string
	disk     uint64
	heard    time.Duration
}

// registering notes the release with which a node has started. Its last report is from the previous process,
// which may have run another one, and the next report is seconds away.
func (s *reports) registering(now time.Duration, n *pontoonpb.NodeRecord) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.started == nil {
		return // this replica has not led yet
	}
	maps.DeleteFunc(s.started, func(_ ids.NodeID, r release) bool { return now-r.heard >= silentAfter })
	s.started[ids.NodeID(n.GetId())] = release{n.GetFeatures(), n.GetDiskId(), now}
}

// releaseLocked returns the newer of a node's registration and its report. A registration with another disk is
// rejected, so it does not count.
func (s *reports) releaseLocked(n catalog.Node) (r release, known bool) {
	if report := s.nodes[n.ID]; report != nil {
		r, known = release{features: report.report.GetFeatures(), heard: report.heard}, true
	}
	if started, ok := s.started[n.ID]; ok && started.disk == n.DiskID && started.heard >= r.heard {
		return started, true
	}
	return r, known
}

// mayFinish returns an error if an upgrade cannot be finished now.
func (s *Service) mayFinish() error {
	if !s.replica.Leads() {
		return s.replica.NotLeader()
	}
	if why := s.whyUnfinished(); why != "" {
		return status.Error(codes.FailedPrecondition, "pontoon: "+why)
	}
	if s.awaitsSpaceReports() {
		return s.replica.NotLeader() // the client retries
	}
	return nil
}

// whyUnfinished returns why an upgrade cannot be finished now, and what to do about it. It is empty if all
// nodes have just reported the features of this release, and none is known to lack the disk space for them.
func (s *Service) whyUnfinished() string {
	k := s.replica.Catalog()
	nodes := k.Nodes()
	freeMin := s.settings(k).Effective().FreeMin
	now := s.cfg.Clock.Now()
	s.reports.mu.Lock()
	defer s.reports.mu.Unlock()
	for _, n := range nodes {
		if !takesPart(n) {
			continue
		}
		r, known := s.reports.releaseLocked(n)
		switch {
		case !known || now-r.heard >= silentAfter:
			return fmt.Sprintf(
				"node %v %s is not reporting: start it with this release, or remove it",
				n.ID,
				n.Name,
			)
		case !catalog.KnowsAll(r.features):
			return fmt.Sprintf("node %v %s runs an earlier release: upgrade it first", n.ID, n.Name)
		}
		m := s.reports.lastLocked(n.ID)
		if missing := space.MissingForReserve(m.GetCapacityBytes(), m.GetFreeBytes(), m.GetPendingReserveBytes(), freeMin); missing > 0 {
			return fmt.Sprintf("node %v %s %s: %s", n.ID, n.Name, space.LacksReserve(missing), problem.UpgradeSpace.Remedy)
		}
	}
	return ""
}

// awaitsSpaceReports reports whether a node has just started with this release, and has not said yet whether its cost of
// deletion fits.
func (s *Service) awaitsSpaceReports() bool {
	k := s.replica.Catalog()
	nodes, reserved := k.Nodes(), k.Has(catalog.FeatureDeletionReserve)
	s.reports.mu.Lock()
	defer s.reports.mu.Unlock()
	return !reserved && slices.ContainsFunc(nodes, func(n catalog.Node) bool {
		return takesPart(n) && !catalog.KnowsAll(s.reports.lastLocked(n.ID).GetFeatures())
	})
}

// takesPart is false for a node that has never started, or never comes back.
func takesPart(n catalog.Node) bool { return n.DiskID != 0 && n.State != pontoonpb.NodeState_NODE_GONE }

// lastLocked returns a node's last report, or nil.
func (s *reports) lastLocked(id ids.NodeID) *pontoonpb.NodeReport {
	if n := s.nodes[id]; n != nil {
		return n.report
	}
	return nil
}
