package node

import (
	"context"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/overview"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/router"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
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

// CheckRemoval returns an error if a range with a replica on the node has no quorum. A removed node cannot
// return, so the outage would become permanent.
func (s placementAdmin) CheckRemoval(ctx context.Context, node ids.NodeID) error {
	for began := time.Now(); ; {
		p, err := s.n.client.Plan(ctx, &pontoonpb.PlanQuery{})
		if err != nil || standingOf(p, node) == nil {
			return err
		}
		ds, err := s.n.client.Directory(ctx)
		if err != nil {
			return err
		}
		live := map[ids.NodeID]bool{}
		for _, m := range p.GetNodes() {
			live[ids.NodeID(m.GetNode().GetId())] = m.GetLive()
		}
		i := slices.IndexFunc(ds, func(d *ids.Descriptor) bool {
			_, has := d.On(node)
			spare, _ := balancer.Spare(d, func(o ids.NodeID) bool { return live[o] && o != node })
			return has && spare < 0
		})
		if i < 0 {
			return nil
		}
		// Spare assumes the worst during a joint configuration, which is brief.
		if time.Since(began) > removalDoubt || !clock.Sleep(ctx, removalPoll) {
			return status.Errorf(codes.FailedPrecondition, "pontoon: range %d has no majority without node %v, and removing "+
				"the node would make the outage permanent: start the unreachable nodes; if they are lost, "+
				"run pontoon range recover; --force removes the node anyway", ds[i].ID, node)
		}
	}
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
