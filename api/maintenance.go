package api

import (
	"context"

	"github.com/pontoon-kv/pontoon/internal/tenancy/namespace"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/router"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/api/v3/version"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// storageVersion is the version that etcd 3.7 reports for its data files. Clients compare it with the
// versions that they know.
const storageVersion = "3.7.0"

// maintenanceServer is etcd's Maintenance service. Where etcd reports about its one Raft group, this service
// reports about the placement group.
type maintenanceServer struct {
	pb.UnimplementedMaintenanceServer
	svc *Services
}

// Status implements etcdserverpb.MaintenanceServer.
func (s *maintenanceServer) Status(ctx context.Context, _ *pb.StatusRequest) (*pb.StatusResponse, error) {
	svc := s.svc
	header := svc.freshHeader(ctx)
	raft := svc.cluster.Raft()
	index := svc.logIndex(ctx, header)
	resp := &pb.StatusResponse{
		Header:           header,
		Version:          version.Version,
		StorageVersion:   storageVersion,
		Leader:           uint64(raft.Leader),
		RaftIndex:        index,
		RaftAppliedIndex: index,
		RaftTerm:         header.RaftTerm,
		DbSizeQuota:      svc.store.SizeLimit(),
		DowngradeInfo:    &pb.DowngradeInfo{},
		IsLearner:        svc.cluster.Learner() && svc.stillLearner(ctx),
	}
	resp.DbSize, resp.DbSizeInUse = svc.store.Size()
	if prefix := namespace.Of(ctx); len(prefix) > 0 {
		svc.tenants.FillStatus(ctx, prefix, resp)
	}
	if raft.Leader == 0 {
		resp.Errors = append(resp.Errors, "etcdserver: no leader")
	}
	for _, a := range svc.cluster.Alarms() {
		resp.Errors = append(resp.Errors, a.String())
	}
	return resp, nil
}

// logIndex stands in for the index of etcd's single Raft log, which scripts compare across members and use as
// an upper bound of the revision. As in etcd, every write and every election raises it. A member that is
// not yet ready after its start reports less than the others.
func (svc *Services) logIndex(ctx context.Context, h *pb.ResponseHeader) uint64 {
	index := uint64(max(h.Revision, int64(svc.cluster.Current()))) + h.RaftTerm
	if index > 0 && svc.caughtUp(ctx) != nil {
		index--
	}
	return index
}

// Alarm implements etcdserverpb.MaintenanceServer. A client can only list alarms: each is raised and cleared
// with its cause. A request to disarm NOSPACE succeeds, because etcd's users send one after a compaction.
// Here that alarm ends by itself.
func (s *maintenanceServer) Alarm(ctx context.Context, r *pb.AlarmRequest) (*pb.AlarmResponse, error) {
	resp := &pb.AlarmResponse{Header: s.svc.freshHeader(ctx)}
	raised := currentAlarms(ctx, s.svc)
	match := func(a *pb.AlarmMember) bool {
		return (r.MemberID == 0 || r.MemberID == a.MemberID) && (r.Alarm == pb.AlarmType_NONE || r.Alarm == a.Alarm)
	}
	switch r.Action {
	case pb.AlarmRequest_GET:
		for _, a := range raised {
			if match(a) {
				resp.Alarms = append(resp.Alarms, a)
			}
		}
		return resp, nil
	case pb.AlarmRequest_DEACTIVATE:
		for _, a := range raised {
			if match(a) && a.Alarm != pb.AlarmType_NOSPACE {
				return nil, later("disarming an alarm manually")
			}
		}
		return resp, nil
	}
	return nil, later("raising an alarm manually")
}

// Defragment implements etcdserverpb.MaintenanceServer. This node's engine releases the disk space that it
// can. A tenant's size has no free space to release, so its call does nothing.
func (s *maintenanceServer) Defragment(ctx context.Context, _ *pb.DefragmentRequest) (*pb.DefragmentResponse, error) {
	svc := s.svc
	if len(namespace.Of(ctx)) == 0 {
		svc.log.Info("starting engine compaction requested by a client")
		// As in etcd, a defragmentation outlives its client. This wait has its own time limit.
		svc.admin.CollectCompacted(context.WithoutCancel(ctx))
		if err := svc.store.Compact(ctx); err != nil {
			if ctx.Err() != nil {
				svc.log.Info("the client has stopped waiting; the engine compaction continues")
			} else {
				svc.log.Warn("engine compaction failed", zap.Error(err))
			}
			return nil, router.Safe(err)
		}
		svc.log.Info("finished engine compaction")
	}
	return &pb.DefragmentResponse{}, nil // etcd's has no header
}

// MoveLeader implements etcdserverpb.MaintenanceServer. The leader is that of the placement group. If leaders
// are gathered, those of the ranges follow it.
func (s *maintenanceServer) MoveLeader(
	ctx context.Context, r *pb.MoveLeaderRequest,
) (*pb.MoveLeaderResponse, error) {
	svc := s.svc
	if svc.cluster.Raft().Leader != svc.self {
		return nil, rpctypes.ErrGRPCNotLeader
	}
	ctx, cancel := context.WithTimeout(ctx, svc.timeout)
	defer cancel()
	switch err := svc.cluster.MoveLeader(ctx, ids.NodeID(r.TargetID)); {
	case err == nil:
		return &pb.MoveLeaderResponse{}, nil // etcd's has no header
	case router.IsContext(err):
		return nil, status.Error(
			codes.Unknown, "etcdserver: request timed out, leader transfer took too long",
		)
	default:
		return nil, svc.clusterError(ctx, err)
	}
}
