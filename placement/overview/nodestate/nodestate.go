// Package nodestate names the states of nodes, so that all commands and the console use the same words.
package nodestate

import "github.com/pontoon-kv/pontoon/proto/pontoonpb"

// Unreachable is the state of a node that should be up, but is not live.
const Unreachable = "unreachable"

// Of returns the state of a node in one word.
func Of(state pontoonpb.NodeState, live bool, leaders uint32) string {
	switch {
	case state == pontoonpb.NodeState_NODE_GONE:
		return "removed"
	case state == pontoonpb.NodeState_NODE_LEAVING:
		return "decommissioning"
	case state == pontoonpb.NodeState_NODE_DRAINING && live && leaders > 0:
		return "draining"
	case state == pontoonpb.NodeState_NODE_DRAINING:
		return "drained"
	case !live:
		return Unreachable
	}
	return "up"
}
