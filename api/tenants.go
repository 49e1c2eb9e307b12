package api

import (
	"context"

	"github.com/pontoon-kv/pontoon/api/guard"
	"github.com/pontoon-kv/pontoon/api/tenants"
	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/internal/tenancy/namespace"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

func (rt *Router) newTenants(node *tenancy.Node) *tenants.Service {
	return tenants.New(tenants.Deps{
		Node: *node, Timeout: rt.timeout, KV: rt.KV(), Cluster: rt.Cluster(), Leases: &leaseOwnerServer{leases: leaseServer{rt: rt}},
		Passwords: rt.auth.Passwords, Users: (&authServer{rt: rt}).copy, Change: rt.proposeAuth,
		Load: rt.admin.LoadByUser, Ranges: rt.client, RangeRows: rt.admin.Ranges, ClusterError: rt.clusterError,
	})
}

// tenantOf returns the tenant of a call's client, or nil.
func tenantOf(ctx context.Context, c *auth.Copy) (*pontoonpb.AuthTenant, error) {
	t := c.Tenant(namespace.Of(ctx))
	return t, namespace.Pin(ctx, t.GetCreated())
}

// confine keeps a Range or a Txn within the history of its client's tenant. It modifies req, which translation has
// copied. Only a linearizable request that names a revision makes it contact the sequencer.
func (rt *Router) confine(ctx context.Context, req any) (err error) {
	if len(namespace.Of(ctx)) == 0 {
		return nil
	}
	c := rt.auth.Store.Copy()
	read, _ := req.(*pb.RangeRequest)
	if !read.GetSerializable() {
		if !tenancy.NamesRevision(req) {
			return nil
		}
		if c, err = rt.guard.Fresh(ctx); err != nil {
			return err
		}
		if err := rt.tenants.SyncFloors(ctx); err != nil {
			return err
		}
	}
	t, err := tenantOf(ctx, c)
	if err != nil {
		return err
	}
	if read.GetSerializable() { // a replica that is behind may still have the keys of the tenant's predecessor
		rt.client.NoteSeen(ids.UserSpan(read.Key, read.RangeEnd), ids.Revision(t.GetStart()))
	}
	return rt.tenants.Floors().History(t).Confine(req)
}

// History is for watch.Config.
func (router WatchGuard) History(ctx context.Context) (tenancy.History, error) {
	rt := router()
	if len(namespace.Of(ctx)) == 0 {
		return tenancy.History{}, nil
	}
	if err := rt.tenants.Floors().Sync(ctx); err != nil {
		return tenancy.History{}, err
	}
	t, err := tenantOf(ctx, rt.auth.Store.Copy())
	if err != nil {
		return tenancy.History{}, namespace.ErrWatchesEnded
	}
	return rt.tenants.Floors().History(t), nil
}

// compactTenant is Compact for a member of a tenant. It removes nothing, so a physical compaction has nothing to wait for.
func (rt *Router) compactTenant(ctx context.Context, revision int64) (*pb.CompactionResponse, error) {
	prefix, floors := namespace.Of(ctx), rt.tenants.Floors()
	if err := floors.AwaitTurn(ctx, prefix); err != nil {
		return nil, rt.clusterError(ctx, err)
	}
	current, _, err := rt.cluster.Confirm(ctx)
	if err != nil {
		return nil, rt.clusterError(ctx, err)
	}
	// The tenant outlived the exchange if this succeeds, so any successor starts above the revision.
	if err := auth.PassOf(ctx).Renew(ctx, rt.auth.Store.Heard()); err != nil {
		return nil, err
	}
	if revision = floors.History(guard.CallerOf(ctx).Tenant).Resolve(revision); revision > int64(current) {
		return nil, rpctypes.ErrGRPCFutureRev
	}
	if current, err = floors.Compact(ctx, prefix, revision); err != nil {
		return nil, rt.clusterError(ctx, err)
	}
	return &pb.CompactionResponse{Header: rt.headerFrom(int64(current))}, nil
}

// Overview implements pontoonpb.AdminServer. Only root may learn the names of tenants.
func (s *adminServer) Overview(ctx context.Context, r *pontoonpb.OverviewRequest) (*pontoonpb.OverviewResponse, error) {
	resp, err := s.Service.Overview(ctx, r)
	if err != nil {
		return resp, err
	}
	root := guard.CallerOf(ctx).Root
	if w := tenants.Unfinished(s.rt.auth.Store.Copy(), root); w != nil {
		resp.Warnings = append(resp.Warnings, w)
	}
	if !root {
		return resp, nil
	}
	s.rt.tenants.NameUnavailable(ctx, s.rt.auth.Store.Copy(), resp.GetProblems())
	for _, w := range resp.GetWarnings() {
		if w.Kind == problem.KindQuotaFull {
			w.Text = s.rt.tenants.NameQuotas(ctx, s.rt.auth.Store.Copy(), w.Text)
		}
	}
	return resp, err
}
