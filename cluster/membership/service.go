package membership

import (
	"errors"

	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// A drained node is not ready, because it is about to be stopped. Once it has restarted, it is ready although it is
// still drained: maintenance scripts wait for that before they undrain it.

// NoteStart records the state that this node had when its process started.
func (mg *Manager) NoteStart(state pontoonpb.NodeState) {
	mg.restarted.Store(state == pontoonpb.NodeState_NODE_DRAINING)
}

// NoteNodes records the states of the cluster's nodes, and returns that of this one.
func (mg *Manager) NoteNodes(nodes []placement.NodeInfo) pontoonpb.NodeState {
	for _, m := range nodes {
		if m.ID == mg.cfg.Self {
			if m.State != pontoonpb.NodeState_NODE_DRAINING {
				mg.restarted.Store(false)
			}
			return m.State
		}
	}
	return pontoonpb.NodeState_NODE_UP
}

// InService returns why load balancers should send no new clients to this node, or nil. A node that is being
// decommissioned stays in service: it still votes, and Kubernetes evicts unready pods without regard to quorum.
func (mg *Manager) InService(nodes []placement.NodeInfo) error {
	switch state := mg.NoteNodes(nodes); {
	case state == pontoonpb.NodeState_NODE_GONE:
		return errors.New("the node was removed from the cluster")
	case state == pontoonpb.NodeState_NODE_DRAINING && !mg.restarted.Load():
		return errors.New("the node is drained: restart it, or run pontoon node undrain")
	}
	return nil
}
