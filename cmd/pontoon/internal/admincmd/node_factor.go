package admincmd

import (
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// factorNote warns that removing a node lowers a replication factor that follows the members, since a
// replacement started with --join would not raise it again. It is empty if the removal has no such effect.
func factorNote(nodes []*pontoonpb.NodeStanding, set *pontoonpb.SetNodeState) string {
	if balancer.NodeState(set.GetState()) < balancer.Leaving {
		return ""
	}
	now := balancer.Cluster{Settings: balancer.Settings{FollowMembers: true}}
	replaced, names := now, []string{}
	for _, s := range nodes {
		n := balancer.Node{State: balancer.NodeState(s.GetNode().GetState()), Labels: s.GetNode().GetLabels()}
		now.Nodes = append(now.Nodes, n)
		if s.GetNode().GetId() == set.GetNode() || slices.Contains(set.GetOthers(), s.GetNode().GetId()) {
			names, n.Labels = append(names, s.GetNode().GetName()), map[string]string{ids.JoinedLabel: "true"}
		}
		replaced.Nodes = append(replaced.Nodes, n)
	}
	before, _ := now.Voters()
	after, _ := replaced.Voters()
	// In a cluster of two, the next node that joins raises the factor to three anyway.
	if after >= before || before < 3 {
		return ""
	}
	if len(names) > 1 {
		return fmt.Sprintf("With replicas=auto, removing these nodes lowers the replication factor from %d to %d: "+
			"add their replacements with etcdctl member add, not with --join.", before, after)
	}
	return fmt.Sprintf("%s is one of %d members. With replicas=auto, removing it lowers the replication factor "+
		"to %d: add its replacement with etcdctl member add, not with --join.", names[0], before, after)
}
