package api

import (
	"context"
	"errors"

	"github.com/pontoon-kv/pontoon/api/guard"
	"github.com/pontoon-kv/pontoon/api/inflight"
	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/lease"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/router"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// leaseServer is etcd's Lease service.
type leaseServer struct {
	pb.UnimplementedLeaseServer
	svc *Services
	// seesAll is set for a service that has its own permission, and sees the leases of all namespaces whoever calls it.
	seesAll bool
}

// begin admits a request for a lease, whose ID may be 0. Unless it returns an error, the caller must defer end.
func (s *leaseServer) begin(
	ctx context.Context, id int64, kind inflight.Kind,
) (_ context.Context, leases *lease.Service, end func(result *error), err error) {
	svc := s.svc
	if err := svc.guard.Checked(ctx); err != nil {
		return nil, nil, nil, err
	}
	filter, err := svc.guard.VisibleLeases(ctx)
	if err != nil {
		return nil, nil, nil, err
	}
	if filter != nil && !s.seesAll {
		ctx = leaseowner.WithFilter(ctx, filter)
	}
	cost := int64(1)
	if kind&inflight.Scan != 0 {
		cost = scanCost
	}
	turn, err := svc.awaitTurn(ctx, cost, 0, func() (lane inflight.Lane) {
		if id != 0 {
			lane, _ = spanLane(svc.client, ids.LeaseRecordSpan(id))
		}
		lane.Kind = kind | inflight.Leased
		return lane
	})
	if err != nil {
		return nil, nil, nil, err
	}
	grant, err := svc.admit(ctx, budget.Reads, requestBytes)
	if err != nil {
		turn.Cancel()
		return nil, nil, nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, svc.timeout)
	return ctx, svc.leases, func(result *error) { cancel(); grant.Done(); turn.Done(*result) }, nil
}

// LeaseGrant implements etcdserverpb.LeaseServer.
func (s *leaseServer) LeaseGrant(ctx context.Context, r *pb.LeaseGrantRequest) (*pb.LeaseGrantResponse, error) {
	return s.grant(ctx, ownerOfGrant(ctx), r)
}

func (s *leaseServer) grant(ctx context.Context, owner leaseowner.Owner, r *pb.LeaseGrantRequest) (_ *pb.LeaseGrantResponse, err error) {
	ctx, leases, end, err := s.begin(ctx, r.ID, inflight.Write)
	if err != nil {
		return nil, err
	}
	defer end(&err)
	if err := s.svc.checkSpace(ctx, r); err != nil {
		return nil, err
	}
	g, err := leases.GrantTo(ctx, owner, r.ID, r.TTL)
	if err != nil {
		return nil, router.TxnError(ctx, err)
	}
	h := &pb.ResponseHeader{Revision: int64(g.Revision)}
	s.svc.fill(h)
	return &pb.LeaseGrantResponse{Header: h, ID: g.ID, TTL: g.TTL}, nil
}

// LeaseRevoke implements etcdserverpb.LeaseServer.
func (s *leaseServer) LeaseRevoke(ctx context.Context, r *pb.LeaseRevokeRequest) (_ *pb.LeaseRevokeResponse, err error) {
	ctx, leases, end, err := s.begin(ctx, r.ID, inflight.Write|inflight.Scan)
	if err != nil {
		return nil, err
	}
	defer end(&err)
	checked, _ := guard.Reach(ctx).(*lease.Reach)
	revision, err := leases.RevokeWithin(ctx, r.ID, checked)
	for errors.Is(err, lease.ErrChanged) {
		if err = auth.PassOf(ctx).Renew(ctx, 0); err != nil {
			return nil, err
		}
		checked, _ = guard.Reach(ctx).(*lease.Reach)
		revision, err = leases.RevokeWithin(ctx, r.ID, checked)
	}
	if err != nil {
		return nil, router.TxnError(ctx, err)
	}
	h := &pb.ResponseHeader{Revision: int64(revision)}
	s.svc.fill(h)
	return &pb.LeaseRevokeResponse{Header: h}, nil
}

// LeaseTimeToLive implements etcdserverpb.LeaseServer.
func (s *leaseServer) LeaseTimeToLive(
	ctx context.Context, r *pb.LeaseTimeToLiveRequest,
) (_ *pb.LeaseTimeToLiveResponse, err error) {
	var kind inflight.Kind
	if r.Keys {
		kind = inflight.Scan
	}
	ctx, leases, end, err := s.begin(ctx, r.ID, kind)
	if err != nil {
		return nil, err
	}
	defer end(&err)
	st, err := leases.TimeToLive(ctx, r.ID, r.Keys)
	if err != nil {
		return nil, router.ReadError(ctx, err)
	}
	resp := &pb.LeaseTimeToLiveResponse{ID: r.ID, TTL: -1, Header: s.svc.headerFrom(int64(st.Revision))}
	if st.Exists {
		resp.TTL, resp.GrantedTTL, resp.Keys = int64(st.Remaining.Seconds()), st.GrantedTTL, st.Keys
	}
	return resp, nil
}

// LeaseLeases implements etcdserverpb.LeaseServer.
func (s *leaseServer) LeaseLeases(ctx context.Context, _ *pb.LeaseLeasesRequest) (_ *pb.LeaseLeasesResponse, err error) {
	ctx, leases, end, err := s.begin(ctx, 0, inflight.Scan)
	if err != nil {
		return nil, err
	}
	defer end(&err)
	list, revision, err := leases.Leases(ctx)
	if err != nil {
		return nil, router.ReadError(ctx, err)
	}
	resp := &pb.LeaseLeasesResponse{Header: s.svc.headerFrom(int64(revision))}
	for _, id := range list {
		resp.Leases = append(resp.Leases, &pb.LeaseStatus{ID: id})
	}
	return resp, nil
}

// headerFrom returns a response header. Its revision is at least the given one, and at least what this node
// knows.
func (svc *Services) headerFrom(revision int64) *pb.ResponseHeader {
	h := &pb.ResponseHeader{Revision: max(revision, svc.client.Known())}
	svc.fill(h)
	return h
}

// leaseKeys checks permissions for the keys of leases. It implements guard.Leases.
type leaseKeys struct{ svc *Services }

// Permitted implements guard.Leases.
func (l leaseKeys) Permitted(
	ctx context.Context, id int64, check func(keys ids.Span) error,
) (reach any, refusal, err error) {
	if hold, ok := ctx.Value(leaseHoldKey{}).(*leaseHold); ok {
		check = hold.observe(check)
	}
	reach, refusal, err = l.svc.leases.Permitted(ctx, id, check)
	if err != nil {
		return nil, nil, router.ReadError(ctx, err)
	}
	return reach, refusal, nil
}

// AllPermitted implements guard.Leases.
func (l leaseKeys) AllPermitted(ctx context.Context, check func(keys ids.Span) error) (refusal, err error) {
	refusal, err = l.svc.leases.AllPermitted(ctx, check)
	if err != nil {
		return nil, router.ReadError(ctx, err)
	}
	return refusal, nil
}
