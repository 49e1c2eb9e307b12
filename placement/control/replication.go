package control

import (
	"time"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// The replication factor follows the members if setting.Replication has the value setting.FollowMembers. The first
// leader of a new cluster sets it. Clusters from earlier releases lack it, and keep their factor until an
// operator sets it. It is not part of setting.Balance, because clients replace that value as a whole.

// followsMembers reports whether the replication factor follows the members. A new cluster does so even
// before the setting is applied, because a plan made until then would remove its fourth and fifth replicas.
func followsMembers(k *catalog.Catalog) bool {
	value, _ := k.Setting(setting.Replication)
	return string(value) == setting.FollowMembers || k.IsNew()
}

// awaitedFor is how long plans are made faster after a caller has asked what is pending for a node.
const awaitedFor = 2 * planHurry

// pending answers a caller that waits for a node's replicas.
func (s *Service) pending(q *pontoonpb.PlanQuery) *pontoonpb.PlanReply {
	c, node := s.cluster(), ids.NodeID(q.GetAwaitNode())
	ranges, reason := balancer.Pending(c, node)
	out := &pontoonpb.PlanReply{Pending: uint32(ranges), PendingReason: reason}
	if q.GetStarting() {
		out.Repairs = s.reports.repairsFor(*c, node, q.GetJoined())
	}
	if ranges > 0 || !q.GetStarting() {
		s.reports.hurryUntil(s.cfg.Clock.Now() + awaitedFor)
	}
	s.describeNodes(c, out)
	return out
}

func (s *reports) hurryUntil(until time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.awaited = until
}
