package membership

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// MoveLeader hands the leadership of the placement group, and with it the sequencer, from this node to
// another one. If leaders are gathered, the agents then hand over those of the ranges.
func (mg *Manager) MoveLeader(ctx context.Context, to ids.NodeID) error {
	nodes, err := mg.currentNodes(ctx)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(nodes, func(m placement.NodeInfo) bool { return m.ID == to })
	if i < 0 || ids.IsLearner(nodes[i].Labels) {
		return rpctypes.ErrGRPCBadLeaderTransferee
	}
	at, err := mg.cfg.PlacementNodes(ctx)
	switch {
	case err != nil:
		return err
	case to == mg.cfg.Self:
		return nil
	case !slices.Contains(at, to):
		if err := mg.seat(ctx, nodes[i], mg.givesUpSeat(at, nodes, nodes[i])); err != nil {
			return err
		}
	}
	if mg.cfg.Leader() != to { // moving the only voter transfers the leadership, too
		if err := mg.cfg.TransferTo(ctx, to); err != nil {
			return err
		}
	}
	for mg.cfg.Leader() != to {
		if !clock.Sleep(ctx, mg.cfg.HeartbeatInterval/10) {
			return ctx.Err()
		}
	}
	return nil
}

// givesUpSeat returns the voter of the placement group that a member replaces. An unreachable one goes first,
// then the one closest to the member, so that the group stays spread. The leader goes only if it is alone.
func (mg *Manager) givesUpSeat(voters []ids.NodeID, nodes []placement.NodeInfo, to placement.NodeInfo) ids.NodeID {
	levels := balancer.Settings{}.Effective().SpreadBy
	distance := func(id ids.NodeID) int {
		i := slices.IndexFunc(nodes, func(m placement.NodeInfo) bool { return m.ID == id })
		switch {
		case id == mg.cfg.Self:
			return len(levels) + 1
		case i < 0 || !mg.cfg.Alive(id):
			return -1
		}
		for depth, label := range levels {
			if nodes[i].Labels[label] != to.Labels[label] {
				return len(levels) - depth
			}
		}
		return 0
	}
	return slices.MinFunc(voters, func(a, b ids.NodeID) int { return cmp.Compare(distance(a), distance(b)) })
}

// seat moves the placement group's replica on from to a member, and returns when the member can lead.
func (mg *Manager) seat(ctx context.Context, to placement.NodeInfo, from ids.NodeID) error {
	p, err := mg.pending(ctx, to.ID)
	if err != nil {
		return err
	}
	if m := StandingOf(p, to.ID); !m.GetLive() || to.State == pontoonpb.NodeState_NODE_LEAVING {
		return status.Errorf(codes.FailedPrecondition, "pontoon: failed to move the leader: member %v %s is "+
			"unreachable or leaving; start it, or choose another", to.ID, to.Name)
	}
	moving := func(p *pontoonpb.PlanReply) bool {
		return slices.ContainsFunc(p.GetJobs(), func(j *pontoonpb.JobRecord) bool {
			return ids.RangeID(j.GetRangeId()) == ids.PlacementRange && ids.NodeID(j.GetTo()) == to.ID
		})
	}
	if !moving(p) { // else an earlier call has timed out
		job := catalog.Job{
			Kind: catalog.JobMove, Range: ids.PlacementRange, From: from, To: to.ID, Created: time.Now(),
		}
		if _, err := mg.cfg.Client.PutJob(ctx, catalog.JobToProto(job)); err != nil {
			return err
		}
	}
	if _, ok := mg.AwaitPending(ctx, to.ID, func(p *pontoonpb.PlanReply) bool { return !moving(p) }); !ok {
		return ctx.Err()
	}
	// A replica ignores a transfer until it has applied the change that made it a voter.
	if !clock.Sleep(ctx, mg.cfg.HeartbeatInterval) {
		return ctx.Err()
	}
	at, err := mg.cfg.PlacementNodes(ctx)
	if err == nil && !slices.Contains(at, to.ID) {
		return status.Errorf(codes.Unavailable, "pontoon: failed to move the leader: member %v %s did not get "+
			"a replica of the placement group; check `pontoon cluster status` and retry", to.ID, to.Name)
	}
	return err
}

// currentNodes returns the members of the cluster, not older than the call.
func (mg *Manager) currentNodes(ctx context.Context) ([]placement.NodeInfo, error) {
	nodes, err := mg.cfg.Client.CurrentNodes(ctx)
	return slices.DeleteFunc(slices.Clone(nodes), func(m placement.NodeInfo) bool {
		return m.State == pontoonpb.NodeState_NODE_GONE
	}), err
}
