package placement

import (
	"context"
	"errors"
	"slices"

	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// ChangeNodeStates gives the nodes that set names their state, if all nodes still have the states that the caller has
// seen. Otherwise it fails with codes.Aborted, and the caller judges its change again. A caller that has seen no nodes
// sets no condition. If the outcome is unknown, the error is *ids.AmbiguousError or the context's.
func (c *Client) ChangeNodeStates(ctx context.Context, set *pontoonpb.SetNodeState, seen []*pontoonpb.NodeStanding) error {
	change := &pontoonpb.ChangeNodeStates{
		Nodes: append([]uint64{set.Node}, set.Others...), State: set.State, Seen: map[uint64]pontoonpb.NodeState{},
	}
	for _, n := range seen {
		change.Seen[n.GetNode().GetId()] = n.GetNode().GetState()
	}
	err := c.sendNodeStates(ctx, change)
	if _, unknown := errors.AsType[*ids.AmbiguousError](err); unknown && c.hasStates(ctx, change) {
		return nil
	}
	return err
}

// sendNodeStates takes one call. Only a leader of 0.9.0 needs one for each node, because it reads nothing but set_node_state.
func (c *Client) sendNodeStates(ctx context.Context, change *pontoonpb.ChangeNodeStates) error {
	// A repetition could restart a decommission that another operator has canceled since the first attempt.
	repeatable := len(change.Seen) == 0
	for i, node := range change.Nodes {
		one := &pontoonpb.PlacementCall_SetNodeState{SetNodeState: &pontoonpb.SetNodeState{Node: node, State: change.State}}
		reply, err := c.call(ctx, &pontoonpb.PlacementCall{Kind: one, ChangeNodeStates: change}, repeatable)
		if err != nil && i > 0 {
			return errUnknown
		}
		if err != nil || reply.ChangedNodeStates {
			return err
		}
	}
	return c.checkLeftAlone(ctx, change)
}

// hasStates reports whether the nodes are known to have the state of a change, or to have completed their decommission.
func (c *Client) hasStates(ctx context.Context, change *pontoonpb.ChangeNodeStates) bool {
	nodes, err := c.CurrentNodes(ctx)
	lacksState := func(n NodeInfo) bool {
		completed := change.State == pontoonpb.NodeState_NODE_LEAVING && n.State == pontoonpb.NodeState_NODE_GONE
		return slices.Contains(change.Nodes, uint64(n.ID)) && n.State != change.State && !completed
	}
	return err == nil && !slices.ContainsFunc(nodes, lacksState)
}

// checkLeftAlone follows a removal that a leader of 0.9.0 has made without its condition. Each request stores its change
// before it looks for others, so at least one of two concurrent requests sees the other.
func (c *Client) checkLeftAlone(ctx context.Context, change *pontoonpb.ChangeNodeStates) error {
	if change.State < pontoonpb.NodeState_NODE_LEAVING || len(change.Seen) == 0 {
		return nil
	}
	nodes, err := c.CurrentNodes(ctx)
	if err != nil {
		return errUnknown
	}
	for _, n := range nodes {
		leftMeanwhile := n.State >= pontoonpb.NodeState_NODE_LEAVING && change.Seen[uint64(n.ID)] < pontoonpb.NodeState_NODE_LEAVING
		if leftMeanwhile && !slices.Contains(change.Nodes, uint64(n.ID)) {
			return status.Errorf(codes.Unknown, "pontoon: the removal has begun, but %s began to leave at the same time, and a placement "+
				"leader of 0.9.0 cannot check them together: repeat the request to check that, or run pontoon node undrain", n.Name)
		}
	}
	return nil
}

func nodeStatesCommand(change *pontoonpb.ChangeNodeStates) *pontoonpb.PlacementCommand {
	return &pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_ChangeNodeStates{ChangeNodeStates: change}}
}

// proposeNodeStates proposes a conditional change. Until the upgrade is finished, some replicas may not know its command.
// The leader then checks the condition itself, and proposes an unconditional command for each node.
func (s stateMachine) proposeNodeStates(g *multiraft.Group, p proposal) {
	change := p.command.GetChangeNodeStates()
	s.mu.Lock()
	replicasCheck := s.mu.catalog.Has(catalog.FeatureConditionalStates)
	conflict := s.mu.catalog.CheckNodeStates(change)
	s.mu.Unlock()
	if replicasCheck {
		s.proposeCommand(g, p)
		return
	}
	var commands []*pontoonpb.PlacementCommand
	for _, node := range change.Nodes {
		one := &pontoonpb.PlacementCommand_SetNodeState{SetNodeState: &pontoonpb.SetNodeState{Node: node, State: change.State}}
		commands = append(commands, &pontoonpb.PlacementCommand{Kind: one})
	}
	s.proposeUnless(g, conflict, commands, p.done)
}
