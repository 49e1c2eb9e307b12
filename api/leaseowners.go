package api

import (
	"context"

	"github.com/pontoon-kv/pontoon/api/guard"
	"github.com/pontoon-kv/pontoon/api/inflight"
	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/router"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// ownerBytesMax limits the owner that root names for a lease, because the leaders of lease ranges keep it in memory.
const ownerBytesMax = 4 << 10

// leaseOwnerServer lets root manage the leases of other users.
type leaseOwnerServer struct {
	pontoonpb.UnimplementedLeaseOwnersServer
	leases leaseServer
}

// ownerOfGrant returns the owner of the lease that the caller grants.
func ownerOfGrant(ctx context.Context) leaseowner.Owner {
	c := guard.CallerOf(ctx)
	return leaseowner.Owner{User: c.User, Namespace: string(c.Namespace)}
}

// checkOwnerSize rejects an owner, or a filter of owners, that is too large.
func checkOwnerSize(m proto.Message) error {
	if size := proto.Size(m); size > ownerBytesMax {
		return status.Errorf(codes.InvalidArgument, "pontoon: invalid lease owner of %d bytes: expected at most %d", size, ownerBytesMax)
	}
	return nil
}

// GrantOwned implements pontoonpb.LeaseOwnersServer.
func (s *leaseOwnerServer) GrantOwned(ctx context.Context, r *pontoonpb.OwnedLease) (*pontoonpb.OwnedLease, error) {
	if err := checkOwnerSize(r.Owner); err != nil {
		return nil, err
	}
	g, err := s.leases.grant(ctx, leaseowner.FromProto(r.Owner), &pb.LeaseGrantRequest{ID: r.Id, TTL: r.Ttl})
	if err != nil {
		return nil, err
	}
	return &pontoonpb.OwnedLease{Id: g.ID, Ttl: g.TTL, Owner: r.Owner}, nil
}

// ListOwned implements pontoonpb.LeaseOwnersServer.
func (s *leaseOwnerServer) ListOwned(ctx context.Context, r *pontoonpb.ListOwnedRequest) (_ *pontoonpb.ListOwnedResponse, err error) {
	if err := checkOwnerSize(r.Filter); err != nil {
		return nil, err
	}
	ctx, leases, end, err := s.leases.begin(leaseowner.WithFilter(ctx, r.Filter), 0, inflight.Scan)
	if err != nil {
		return nil, err
	}
	defer end(&err)
	page, err := leases.GrantsAfter(ctx, r.After)
	if err != nil {
		return nil, router.ReadError(ctx, err)
	}
	resp := &pontoonpb.ListOwnedResponse{}
	for _, g := range page {
		resp.Leases = append(resp.Leases, &pontoonpb.OwnedLease{Id: g.ID, Ttl: g.TTL, Owner: g.Owner.Proto()})
	}
	return resp, nil
}

// RevokeOwned implements pontoonpb.LeaseOwnersServer.
func (s *leaseOwnerServer) RevokeOwned(ctx context.Context, r *pontoonpb.RevokeOwnedRequest) (*pontoonpb.RevokeOwnedResponse, error) {
	if err := checkOwnerSize(r.Filter); err != nil {
		return nil, err
	}
	resp, err := s.leases.LeaseRevoke(leaseowner.WithFilter(ctx, r.Filter), &pb.LeaseRevokeRequest{ID: r.Id})
	if err != nil {
		return nil, err
	}
	return &pontoonpb.RevokeOwnedResponse{Revision: resp.Header.Revision}, nil
}
