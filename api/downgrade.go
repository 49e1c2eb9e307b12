package api

import (
	"context"
	"regexp"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/api/v3/version"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// downgradeVersion has the versions that etcd accepts as a target: 3.6 or 3.6.0.
var downgradeVersion = regexp.MustCompile(`^\d+\.\d+(\.\d+(-[0-9A-Za-z.-]+)?(\+[0-9A-Za-z.-]+)?)?$`)

// Downgrade implements etcdserverpb.MaintenanceServer. etcd prepares the members for an earlier version of
// etcd, which cannot read the data here. The way back to the earlier release of Pontoon needs no preparation,
// and ends with `pontoon cluster finish-upgrade`. So every target is refused with what is true now.
func (s *maintenanceServer) Downgrade(
	ctx context.Context, r *pb.DowngradeRequest,
) (*pb.DowngradeResponse, error) {
	switch r.Action {
	case pb.DowngradeRequest_VALIDATE, pb.DowngradeRequest_ENABLE:
		if !downgradeVersion.MatchString(r.Version) {
			return nil, rpctypes.ErrGRPCWrongDowngradeVersionFormat
		}
		return nil, s.noDowngrade(ctx, r.Version)
	case pb.DowngradeRequest_CANCEL:
		// There is none. etcd succeeds as well then.
		return &pb.DowngradeResponse{Header: s.svc.header(), Version: version.Cluster(version.Version)}, nil
	}
	return nil, status.Error(codes.Unknown, "etcdserver: unknown method")
}

// noDowngrade says what can be gone back to instead.
func (s *maintenanceServer) noDowngrade(ctx context.Context, target string) error {
	back := "To return to an earlier release, restore a backup into a new cluster"
	if p := s.svc.placement; p != nil {
		ctx, cancel := context.WithTimeout(ctx, s.svc.timeout)
		defer cancel()
		plan, err := p.Plan(ctx, &pontoonpb.PlanQuery{})
		if err != nil {
			return s.svc.clusterError(ctx, err)
		}
		if len(plan.GetUnfinished()) > 0 {
			back = "Each node can be rolled back to the previous minor release of Pontoon, without this " +
				"command, until `pontoon cluster finish-upgrade`"
		}
	}
	return status.Errorf(codes.InvalidArgument, "%s: no etcd %s can read the data of this cluster. %s",
		status.Convert(rpctypes.ErrGRPCInvalidDowngradeTargetVersion).Message(), target, back)
}
