package cli

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// During an upgrade, a command may reach a node and a placement leader that both run the previous release. Neither
// then knows which features have to wait, so the command derives that from the nodes' registrations.

// SettingPut stores a setting, unless a node's release would ignore it.
func (a *Conn) SettingPut(ctx context.Context, set *pontoonpb.SettingRecord, opts ...grpc.CallOption) (*pontoonpb.Recorded, error) {
	required := catalog.Required(&pontoonpb.PlacementCall{Kind: &pontoonpb.PlacementCall_PutSetting{PutSetting: set}})
	if len(required) > 0 {
		p, err := a.QueryPlan(ctx, &pontoonpb.PlanQuery{})
		if err == nil {
			_, err = a.nodesLacking(required, p)
		}
		if err != nil {
			return nil, err
		}
	}
	return a.AdminClient.SettingPut(ctx, set, opts...)
}

// correctForOldLeader makes the response to a plan query what a leader of this release would have sent.
func (a *Conn) correctForOldLeader(q *pontoonpb.PlanQuery, p *pontoonpb.PlanReply) error {
	if behind, _ := a.nodesLacking(catalog.Features(), p); len(behind) > 0 && len(p.Unfinished) == 0 {
		p.UnfinishedWhy = "an earlier release runs on " + strings.Join(behind, ", ") + "; upgrade all nodes first"
	}
	_, err := a.nodesLacking(catalog.Required(&pontoonpb.PlacementCall{Kind: &pontoonpb.PlacementCall_Plan{Plan: q}}), p)
	return err
}

// explainOldLeader replaces the rejection of a plan query if that needs a feature which some node lacks. An earlier release
// says only that it cannot parse the query.
func (a *Conn) explainOldLeader(ctx context.Context, q *pontoonpb.PlanQuery, rejection error) error {
	required := catalog.Required(&pontoonpb.PlacementCall{Kind: &pontoonpb.PlacementCall_Plan{Plan: q}})
	if len(required) == 0 || status.Code(rejection) != codes.InvalidArgument {
		return rejection
	}
	p, err := a.QueryPlan(ctx, &pontoonpb.PlanQuery{})
	if err != nil {
		return rejection
	}
	_, unready := a.nodesLacking(required, p)
	return cmp.Or(unready, rejection)
}

// nodesLacking names the nodes that have registered without some of the features, and returns the error for using those.
func (a *Conn) nodesLacking(features []string, p *pontoonpb.PlanReply) (names []string, unready error) {
	for _, n := range p.GetNodes() {
		r := n.GetNode()
		if err := catalog.Check(features, r.GetFeatures()); err != nil && r.GetState() != pontoonpb.NodeState_NODE_GONE && r.GetDiskId() != 0 {
			names, unready = append(names, a.NodeName(r.GetId())), err
		}
	}
	slices.Sort(names)
	return names, unready
}
