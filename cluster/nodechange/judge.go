package nodechange

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// Cluster has the queries of the Admin service that a Judge needs. pontoonpb.AdminServer documents them.
type Cluster interface {
	Plan(context.Context, *pontoonpb.PlanQuery) (*pontoonpb.PlanReply, error)
	RangeList(context.Context, *pontoonpb.RangeListRequest) (*pontoonpb.RangeListResponse, error)
	RangeShow(context.Context, *pontoonpb.RangeShowRequest) (*pontoonpb.RangeShowResponse, error)
	Overview(context.Context, *pontoonpb.OverviewRequest) (*pontoonpb.OverviewResponse, error)
	Settings(context.Context, *pontoonpb.SettingsRequest) (*pontoonpb.SettingsResponse, error)
}

// Judge checks changes of node states.
type Judge struct {
	Cluster Cluster
	// Connected reports whether the caller itself reaches a node. Such a node is not lost, even if the placement
	// leader does not hear it.
	Connected func(ids.NodeID) bool
}

const (
	// settleTime is how long an obstacle must last if it may be momentary: a new node has not reported yet, or a range
	// is replacing a voter.
	settleTime = 3 * time.Second
	// retryPause is the time between two checks of such an obstacle.
	retryPause = 300 * time.Millisecond
)

// Check answers a query that supposes a state of nodes, and adds the verdict on that change. An error permits nothing.
func (j Judge) Check(ctx context.Context, query *pontoonpb.PlanQuery) (*pontoonpb.PlanReply, error) {
	began := time.Now()
	for {
		c, err := j.examine(ctx, query)
		if err != nil {
			return nil, err
		}
		final := c.verdict.Refusal == "" || time.Since(began) >= c.patience
		if final || !clock.Sleep(ctx, retryPause) {
			c.preview.Verdict = c.verdict
			return c.preview, nil
		}
	}
}

// change is one examination of a request.
type change struct {
	Judge
	request *pontoonpb.SetNodeState
	preview *pontoonpb.PlanReply      // has the forecast, and the nodes in their current states
	nodes   []*pontoonpb.NodeStanding // those that the request names
	verdict *pontoonpb.NodeVerdict
	// patience is for how long the refusal is checked again before it is final.
	patience time.Duration
}

func (j Judge) examine(ctx context.Context, query *pontoonpb.PlanQuery) (*change, error) {
	request := query.Suppose
	preview, err := j.Cluster.Plan(ctx, query)
	if err != nil {
		return nil, err
	}
	c := &change{Judge: j, request: request, preview: preview, verdict: &pontoonpb.NodeVerdict{Effects: preview.Says}}
	for _, id := range append([]uint64{request.Node}, request.Others...) {
		n := c.standing(id)
		if n == nil {
			return nil, rpctypes.ErrGRPCMemberNotFound
		}
		if from := n.Node.State; !transitions[transition{from, request.State}] {
			c.reject(fmt.Sprintf(whyNot[from], c.name(id)), 0)
			return c, nil
		}
		if !isGone(n) && !slices.Contains(c.nodes, n) {
			c.nodes = append(c.nodes, n)
		}
	}
	switch request.State {
	case up:
		c.noteCancellation()
	case draining:
		err = c.checkDrain(ctx)
	case leaving:
		err = c.checkDecommission(ctx)
	case gone:
		err = c.checkRemoval(ctx)
	}
	return c, err
}

// noteCancellation says if an undrain ends a decommission. An undrain is always safe.
func (c *change) noteCancellation() {
	if n := c.nodes[0].Node; n.State == leaving {
		c.verdict.CancelsDecommission = true
		c.warn("This cancels the decommission of " + c.name(n.Id) + ".")
	}
}

// refuse refuses the request, unless an earlier reason already does.
func (c *change) refuse(reason string, patience time.Duration) {
	if c.verdict.Refusal == "" {
		c.verdict.Refusal = reason
		c.patience = patience
	}
}

// reject refuses a request that no flag can make possible. Its effects would only mislead.
func (c *change) reject(reason string, patience time.Duration) {
	c.verdict.Effects = nil
	c.refuse(reason, patience)
}

func (c *change) warn(sentence string) {
	c.verdict.Warnings = append(c.verdict.Warnings, sentence)
}

func (c *change) standing(id uint64) *pontoonpb.NodeStanding {
	for _, n := range c.preview.Nodes {
		if n.GetNode().GetId() == id {
			return n
		}
	}
	return nil
}

// named returns the IDs of the nodes that the request changes.
func (c *change) named() (nodes []uint64) {
	for _, n := range c.nodes {
		nodes = append(nodes, n.Node.Id)
	}
	return nodes
}

func (c *change) name(id uint64) string {
	return cmp.Or(c.standing(id).GetNode().GetName(), ids.NodeID(id).String())
}

func (c *change) names(nodes []uint64) string {
	var names []string
	for _, id := range nodes {
		names = append(names, c.name(id))
	}
	slices.Sort(names)
	return strings.Join(names, ", ")
}

func isGone(n *pontoonpb.NodeStanding) bool {
	return n.GetNode().GetState() == pontoonpb.NodeState_NODE_GONE
}

func without(nodes []uint64, node uint64) []uint64 {
	return slices.DeleteFunc(slices.Clone(nodes), func(n uint64) bool { return n == node })
}
