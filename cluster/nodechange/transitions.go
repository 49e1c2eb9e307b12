package nodechange

import "github.com/pontoon-kv/pontoon/proto/pontoonpb"

// transition is a node's current state, and the one that a request asks for.
type transition struct{ from, to pontoonpb.NodeState }

const (
	up       = pontoonpb.NodeState_NODE_UP
	draining = pontoonpb.NodeState_NODE_DRAINING
	leaving  = pontoonpb.NodeState_NODE_LEAVING
	gone     = pontoonpb.NodeState_NODE_GONE
)

// transitions has the changes that an operator may ask for, if they are safe. Only the verdict uses it. The catalog
// must apply an old log entry as it did when the entry was written.
var transitions = map[transition]bool{
	{up, up}: true, {up, draining}: true, {up, leaving}: true, {up, gone}: true,
	{draining, up}: true, {draining, draining}: true, {draining, leaving}: true, {draining, gone}: true,
	// A drain would end the decommission, and the job that restarts nodes would never know.
	{leaving, up}: true, {leaving, leaving}: true, {leaving, gone}: true,
	{gone, gone}: true,
}

// whyNot explains, by a node's current state, the transitions that the table lacks. The argument is the node's name.
var whyNot = map[pontoonpb.NodeState]string{
	leaving: "%s is being decommissioned, which a drain would cancel. Nothing was changed; wait until it is removed, " +
		"or cancel the decommission with pontoon node undrain %[1]s",
	gone: "%s has been removed from the cluster; see pontoon node list",
}
