package admincmd

import (
	"fmt"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// factorNote warns that removing a node lowers a replication factor that follows the members, since a
// replacement started with --join would not raise it again. It is empty if the removal has no such effect.
func factorNote(nodes []*pontoonpb.NodeStanding, set *pontoonpb.SetNodeState) string {
	stays := func(s pontoonpb.NodeState) bool {
		return s != pontoonpb.NodeState_NODE_LEAVING && s != pontoonpb.NodeState_NODE_GONE
	}
	members, name := 0, ""
	for _, s := range nodes {
		n := s.GetNode()
		if !stays(n.GetState()) || ids.IsLearner(n.GetLabels()) || n.GetLabels()[ids.JoinedLabel] != "" {
			continue
		}
		if members++; n.GetId() == set.GetNode() {
			name = n.GetName()
		}
	}
	// Joined nodes make up for members up to three replicas, and the factor stops at five.
	if stays(set.GetState()) || name == "" || members <= 3 || members > 5 {
		return ""
	}
	return fmt.Sprintf("%s is one of %d members. With replicas=auto, removing it lowers the replication factor "+
		"to %d: add its replacement with etcdctl member add, not with --join.", name, members, members-1)
}
