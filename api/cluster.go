package api

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/api/guard"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// clusterServer is etcd's Cluster service. Its members are the nodes.
type clusterServer struct {
	pb.UnimplementedClusterServer
	svc *Services
}

// later returns the error for a service that is not available.
func later(what string) error {
	return status.Error(codes.Unimplemented, "pontoon: "+what+" is not supported by this version")
}

// MemberList implements etcdserverpb.ClusterServer.
func (s *clusterServer) MemberList(ctx context.Context, r *pb.MemberListRequest) (*pb.MemberListResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, s.svc.timeout)
	defer cancel()
	members, err := s.members(ctx, r.Linearizable)
	if err != nil {
		return nil, err
	}
	return &pb.MemberListResponse{Header: s.header(), Members: members}, nil
}

// header returns a response header. As in etcd, this service tells no revision.
func (s *clusterServer) header() *pb.ResponseHeader {
	h := &pb.ResponseHeader{}
	s.svc.fill(h)
	return h
}

func (s *clusterServer) members(ctx context.Context, linearizable bool) ([]*pb.Member, error) {
	members, err := s.svc.cluster.Members(ctx, linearizable)
	if err != nil {
		return nil, s.svc.clusterError(ctx, err)
	}
	out := make([]*pb.Member, len(members))
	for i := range members {
		out[i] = memberToProto(&members[i])
	}
	return out, nil
}

func memberToProto(m *Member) *pb.Member {
	return &pb.Member{
		ID: uint64(m.ID), Name: m.Name, PeerURLs: m.PeerURLs, ClientURLs: m.ClientURLs, IsLearner: m.Learner,
	}
}

// MemberAdd implements etcdserverpb.ClusterServer.
func (s *clusterServer) MemberAdd(ctx context.Context, r *pb.MemberAddRequest) (*pb.MemberAddResponse, error) {
	if err := s.svc.guard.Checked(ctx); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, s.svc.timeout)
	defer cancel()
	if err := guard.CheckMemberAdd(r); err != nil {
		return nil, err
	}
	m, err := s.svc.cluster.AddMember(ctx, r.PeerURLs, r.IsLearner)
	if err != nil {
		return nil, s.svc.clusterError(ctx, err)
	}
	members, err := s.members(ctx, true)
	if err != nil {
		return nil, err
	}
	return &pb.MemberAddResponse{Header: s.header(), Member: memberToProto(&m), Members: members}, nil
}

// removeTimeout is for callers without a deadline. removeMargin is subtracted from a caller's own deadline,
// so that the caller still gets an answer about the progress.
const (
	removeTimeout = 10 * time.Minute
	removeMargin  = 500 * time.Millisecond
)

// MemberRemove implements etcdserverpb.ClusterServer. It answers when the member may be stopped. That can
// take longer than other requests, so the caller's deadline applies instead of the usual one.
func (s *clusterServer) MemberRemove(ctx context.Context, r *pb.MemberRemoveRequest) (*pb.MemberRemoveResponse, error) {
	if err := s.svc.guard.Checked(ctx); err != nil {
		return nil, err
	}
	wait := removeTimeout
	if end, ok := ctx.Deadline(); ok {
		wait = min(wait, max(time.Until(end)-removeMargin, removeMargin))
	}
	removal, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	if err := s.svc.cluster.RemoveMember(removal, ids.NodeID(r.ID)); err != nil {
		return nil, s.svc.clusterError(ctx, err)
	}
	ctx, cancel = context.WithTimeout(ctx, s.svc.timeout)
	defer cancel()
	// The cluster does not answer a node that was removed.
	members, err := s.members(ctx, ids.NodeID(r.ID) != s.svc.self)
	if err != nil {
		return nil, err
	}
	members = slices.DeleteFunc(members, func(m *pb.Member) bool { return m.ID == r.ID })
	return &pb.MemberRemoveResponse{Header: s.header(), Members: members}, nil
}

// MemberUpdate implements etcdserverpb.ClusterServer.
func (s *clusterServer) MemberUpdate(ctx context.Context, r *pb.MemberUpdateRequest) (*pb.MemberUpdateResponse, error) {
	if err := s.svc.guard.Checked(ctx); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, s.svc.timeout)
	defer cancel()
	if _, err := types.NewURLs(r.PeerURLs); err != nil {
		return nil, rpctypes.ErrGRPCMemberBadURLs
	}
	if err := s.svc.cluster.UpdateMember(ctx, ids.NodeID(r.ID), r.PeerURLs); err != nil {
		return nil, s.svc.clusterError(ctx, err)
	}
	members, err := s.members(ctx, true)
	if err != nil {
		return nil, err
	}
	return &pb.MemberUpdateResponse{Header: s.header(), Members: members}, nil
}

// MemberPromote implements etcdserverpb.ClusterServer.
func (s *clusterServer) MemberPromote(ctx context.Context, r *pb.MemberPromoteRequest) (*pb.MemberPromoteResponse, error) {
	if err := s.svc.guard.Checked(ctx); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, s.svc.timeout)
	defer cancel()
	if err := s.svc.cluster.PromoteMember(ctx, ids.NodeID(r.ID)); err != nil {
		return nil, s.svc.clusterError(ctx, err)
	}
	members, err := s.members(ctx, true)
	if err != nil {
		return nil, err
	}
	return &pb.MemberPromoteResponse{Header: s.header(), Members: members}, nil
}

// learnerServes reports whether a learner serves a request. The rules are etcd's: clients rely on the error
// to go on to another member. Pontoon's own services are served everywhere.
func learnerServes(method string, req any) bool {
	if strings.HasPrefix(method, "/pontoonpb.") {
		return true
	}
	switch method {
	case pb.Maintenance_Status_FullMethodName, pb.Maintenance_Snapshot_FullMethodName:
		return true
	case pb.KV_Range_FullMethodName:
		r, ok := req.(*pb.RangeRequest)
		return ok && r.Serializable
	}
	return false
}

// promotedTimeout is how long a learner asks whether it was promoted.
const promotedTimeout = time.Second

// stillLearner asks the cluster whether this node, which was a learner, has not been promoted. Clients may
// use a member as soon as it is.
func (svc *Services) stillLearner(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, promotedTimeout)
	defer cancel()
	members, err := svc.cluster.Members(ctx, true)
	for i := range members {
		if members[i].ID == svc.self {
			return members[i].Learner
		}
	}
	return err != nil
}

// notLearner fails on a learner, so that load balancers send clients to other members.
func (s *Server) notLearner(ctx context.Context) error {
	if s.svc.cluster.Learner() && s.svc.stillLearner(ctx) {
		return errors.New("not supported for learner")
	}
	return nil
}
