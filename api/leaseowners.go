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

// checkLeaseOwners fails until the upgrade from 0.4.0, which drops owners and ignores filters, is finished.
func (svc *Services) checkLeaseOwners(ctx context.Context) error {
	err := svc.leaseOwners(ctx)
	if err != nil && status.Code(err) != codes.FailedPrecondition {
		return svc.clusterError(ctx, err)
	}
	return err
}

// ownerOfGrant returns the owner of the lease that the caller grants. It is empty until the upgrade is finished.
func (s *leaseServer) ownerOfGrant(ctx context.Context) (leaseowner.Owner, error) {
	c := guard.CallerOf(ctx)
	owner := leaseowner.Owner{User: c.User, Namespace: string(c.Namespace)}
	if c.User == "" || len(c.Namespace) > 0 { // a namespace proves that the upgrade is finished
		return owner, nil
	}
	err := s.svc.checkLeaseOwners(ctx)
	if status.Code(err) == codes.FailedPrecondition {
		return leaseowner.Owner{}, nil
	}
	return owner, err
}

// usable returns an error if a request has an owner or a filter that the cluster cannot handle.
func (s *leaseOwnerServer) usable(ctx context.Context, m proto.Message) error {
	switch size := proto.Size(m); {
	case size == 0:
		return nil
	case size > ownerBytesMax:
		return status.Errorf(codes.InvalidArgument, "pontoon: invalid lease owner of %d bytes: expected at most %d", size, ownerBytesMax)
	}
	svc := s.leases.svc
	err := svc.checkLeaseOwners(ctx)
	if err != nil && svc.tenants.Ready(ctx) == nil {
		return nil // the upgrade has just been finished, and this node has yet to hear of it
	}
	return err
}

// GrantOwned implements pontoonpb.LeaseOwnersServer.
func (s *leaseOwnerServer) GrantOwned(ctx context.Context, r *pontoonpb.OwnedLease) (*pontoonpb.OwnedLease, error) {
	if err := s.usable(ctx, r.Owner); err != nil {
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
	if err := s.usable(ctx, r.Filter); err != nil {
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
	if err := s.usable(ctx, r.Filter); err != nil {
		return nil, err
	}
	resp, err := s.leases.LeaseRevoke(leaseowner.WithFilter(ctx, r.Filter), &pb.LeaseRevokeRequest{ID: r.Id})
	if err != nil {
		return nil, err
	}
	return &pontoonpb.RevokeOwnedResponse{Revision: resp.Header.Revision}, nil
}
