package nodechange

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// checkDrain judges the restart that follows a drain. Moving the leaders is harmless by itself.
func (c *change) checkDrain(ctx context.Context) error {
	node := c.nodes[0]
	s, err := c.takeSurvey(ctx)
	if err != nil {
		return err
	}
	danger, patience, err := c.whyNotStop(ctx, s)
	if err != nil {
		return err
	}
	if danger == "" {
		if danger, err = c.whyNotRestart(ctx); err != nil {
			return err
		}
	}
	// A new placement leader lacks reports of who leads, so the replicas' own answers count too.
	led := s.where(func(r *pontoonpb.RangeInfo) bool { return r.Leader == node.Node.Id })
	c.verdict.Leaders = max(node.Leaders, uint32(len(led)))
	drained := node.Node.State == draining
	switch {
	case danger == "":
		c.verdict.SafeToStop = drained && c.verdict.Leaders == 0
		c.warnOfOtherDrains(s)
	case c.request.BestEffort:
		c.warn("Warning: " + danger + ".")
	case drained:
		c.refuse(fmt.Sprintf("%s. %s is drained; run pontoon node undrain %[2]s to return it to service",
			danger, c.name(node.Node.Id)), patience)
	default:
		c.refuse(danger+". Nothing was changed; use --no-wait to move the leaders anyway", patience)
	}
	return nil
}

// whyNotStop names the ranges that lose their quorum if the node stops now, or returns "". It drops the lagging replicas
// from the survey.
func (c *change) whyNotStop(ctx context.Context, s survey) (danger string, patience time.Duration, err error) {
	node := c.request.Node
	// A range that has no quorum anyway must not prevent a restart, which may be the remedy.
	serving := s.where(func(r *pontoonpb.RangeInfo) bool { return hasQuorum(r) })
	lagging, err := c.dropLagging(ctx, s)
	if err != nil {
		return "", 0, err
	}
	lost := serving.on(node).lost(node)
	if len(lost) == 0 {
		return "", 0, nil
	}
	danger = fmt.Sprintf("cannot stop %s safely: without it, %s", c.name(node), lost.noQuorum())
	var unreachable []uint64
	for _, n := range c.preview.Nodes {
		if id := n.GetNode().GetId(); !n.Live && !isGone(n) && id != node {
			unreachable = append(unreachable, id)
		}
	}
	if len(unreachable) > 0 {
		danger += "; restart these nodes first: " + c.names(unreachable)
	}
	if lagging = without(lagging, node); len(lagging) > 0 {
		danger += "; wait until these nodes have caught up: " + c.names(lagging)
	}
	return danger, lost.patience(), nil
}

// whyNotRestart names the problem that would keep the node from rejoining, or returns "".
func (c *change) whyNotRestart(ctx context.Context) (string, error) {
	overview, err := c.Cluster.Overview(ctx, &pontoonpb.OverviewRequest{})
	if err != nil {
		return "", err
	}
	if overview.Leader == 0 {
		return "", status.Error(codes.Unavailable,
			"pontoon: failed to read the problems of the nodes from the placement leader; see pontoon cluster status")
	}
	node := c.request.Node
	for _, reporter := range overview.Nodes {
		for _, p := range reporter.Problems {
			affected := cmp.Or(p.Node, reporter.GetStanding().GetNode().GetId())
			if p.BlocksPeers || p.BlocksRestart && affected == node {
				return fmt.Sprintf("cannot restart %s safely: %s: %s; %s", c.name(node), c.name(affected), p.Text, p.Remedy), nil
			}
		}
	}
	return "", nil
}

// warnOfOtherDrains warns if each of the drained nodes can be stopped, but not all of them.
func (c *change) warnOfOtherDrains(s survey) {
	var others []uint64
	for _, n := range c.preview.Nodes {
		id := n.GetNode().GetId()
		if n.Live && n.GetNode().GetState() == pontoonpb.NodeState_NODE_DRAINING && id != c.request.Node {
			others = append(others, id)
		}
	}
	together := s.lost(append(others, c.request.Node)...)
	if len(together) > len(s.lost()) {
		c.warn(fmt.Sprintf("Do not stop it at the same time as %s (also drained): without them, %s.",
			c.names(others), together.noQuorum()))
	}
}
