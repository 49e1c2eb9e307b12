package node

import (
	"context"

	"github.com/pontoon-kv/pontoon/placement/overview"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/router"
)

// placementAdmin connects the operator's service to placement.
type placementAdmin struct{ n *Node }

var _ router.PlacementAdmin = placementAdmin{}

func (s placementAdmin) Plan(ctx context.Context, q *pontoonpb.PlanQuery) (*pontoonpb.PlanReply, error) {
	return s.n.client.Plan(ctx, q)
}

func (s placementAdmin) SetNodeState(ctx context.Context, node ids.NodeID, state pontoonpb.NodeState) error {
	return s.n.client.SetNodeState(ctx, node, state)
}

func (s placementAdmin) CheckRemoval(ctx context.Context, node ids.NodeID) error {
	return s.n.members.CheckRemoval(ctx, node)
}

func (s placementAdmin) PutJob(ctx context.Context, j *pontoonpb.JobRecord) (uint64, error) {
	return s.n.client.PutJob(ctx, j)
}

func (s placementAdmin) EndJob(ctx context.Context, id uint64) error {
	return s.n.client.EndJob(ctx, id)
}

func (s placementAdmin) Settings(ctx context.Context) (map[string][]byte, error) {
	all, err := s.n.client.Settings(ctx)
	delete(all, overview.EventsSetting) // Overview shows it
	return all, err
}

func (s placementAdmin) PutSetting(ctx context.Context, name string, value []byte) error {
	return s.n.PutSetting(ctx, name, value)
}

func (s placementAdmin) FinishUpgrade(ctx context.Context) error {
	return s.n.client.FinishUpgrade(ctx)
}

func (s placementAdmin) NewRanges(ctx context.Context, n int) (ids.RangeID, error) {
	return s.n.client.AllocateRanges(ctx, n)
}

func (s placementAdmin) Merge(ctx context.Context, key []byte) (*pontoonpb.ChangeReply, error) {
	d, err := s.n.agent.Merge(ctx, key)
	if err != nil {
		return nil, err
	}
	return &pontoonpb.ChangeReply{Ranges: wire.DescriptorsToProto([]*ids.Descriptor{d})}, nil
}
