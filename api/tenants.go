package api

import (
	"context"

	"github.com/pontoon-kv/pontoon/api/guard"
	"github.com/pontoon-kv/pontoon/api/tenants"
	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/internal/tenancy/namespace"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

func (svc *Services) newTenants(node *tenancy.Node, retention setting.RetentionPolicy) *tenants.Service {
	leases := &leaseOwnerServer{leases: leaseServer{svc: svc, seesAll: true}}
	return tenants.New(tenants.Deps{
		Node: *node, Retention: retention, Timeout: svc.timeout, KV: svc.KV(), Cluster: svc.Cluster(), Leases: leases,
		Passwords: svc.auth.Passwords, Users: (&authServer{svc: svc}).copy, Change: svc.proposeAuth,
		Load: svc.admin.LoadByUser, Ranges: svc.client, RangeRows: svc.admin.Ranges, ClusterError: svc.clusterError,
	})
}

// tenantOf returns the tenant of a call's client, or nil.
func tenantOf(ctx context.Context, c *auth.Copy) (*pontoonpb.AuthTenant, error) {
	t := c.Tenant(namespace.Of(ctx))
	return t, namespace.Pin(ctx, t.GetCreated())
}

// confine keeps a Range or a Txn within the history of its client's tenant. It modifies req, which translation has
// copied. Only a linearizable request that names a revision makes it contact the sequencer.
func (svc *Services) confine(ctx context.Context, req any) (err error) {
	if len(namespace.Of(ctx)) == 0 {
		return nil
	}
	c := svc.auth.Store.Copy()
	read, _ := req.(*pb.RangeRequest)
	if !read.GetSerializable() {
		if !tenancy.NamesRevision(req) {
			return nil
		}
		if c, err = svc.guard.Fresh(ctx); err != nil {
			return err
		}
		if err := svc.tenants.SyncFloors(ctx); err != nil {
			return err
		}
	}
	t, err := tenantOf(ctx, c)
	if err != nil {
		return err
	}
	if read.GetSerializable() { // a replica that is behind may still have the keys of the tenant's predecessor
		svc.client.NoteSeen(ids.UserSpan(read.Key, read.RangeEnd), ids.Revision(t.GetStart()))
	}
	return svc.tenants.Floors().History(t).Confine(req)
}

// History is for watch.Config.
func (services WatchGuard) History(ctx context.Context) (tenancy.History, error) {
	svc := services()
	if len(namespace.Of(ctx)) == 0 {
		return tenancy.History{}, nil
	}
	if err := svc.tenants.Floors().Sync(ctx); err != nil {
		return tenancy.History{}, err
	}
	t, err := tenantOf(ctx, svc.auth.Store.Copy())
	if err != nil {
		return tenancy.History{}, namespace.ErrWatchesEnded
	}
	return svc.tenants.Floors().History(t), nil
}

// compactTenant is Compact for a member of a tenant. It removes nothing, so a physical compaction has nothing to wait for.
func (svc *Services) compactTenant(ctx context.Context, revision int64) (*pb.CompactionResponse, error) {
	prefix, floors := namespace.Of(ctx), svc.tenants.Floors()
	if err := floors.AwaitTurn(ctx, prefix); err != nil {
		return nil, svc.clusterError(ctx, err)
	}
	current, _, err := svc.cluster.Confirm(ctx)
	if err != nil {
		return nil, svc.clusterError(ctx, err)
	}
	// The tenant outlived the exchange if this succeeds, so any successor starts above the revision.
	if err := auth.PassOf(ctx).Renew(ctx, svc.auth.Store.Heard()); err != nil {
		return nil, err
	}
	if revision = floors.History(guard.CallerOf(ctx).Tenant).Resolve(revision); revision > int64(current) {
		return nil, rpctypes.ErrGRPCFutureRev
	}
	if current, err = floors.Compact(ctx, prefix, revision); err != nil {
		return nil, svc.clusterError(ctx, err)
	}
	return &pb.CompactionResponse{Header: svc.headerFrom(int64(current))}, nil
}

// Overview implements pontoonpb.AdminServer. Only root may learn the names of tenants.
func (s *adminServer) Overview(ctx context.Context, r *pontoonpb.OverviewRequest) (*pontoonpb.OverviewResponse, error) {
	resp, err := s.Service.Overview(ctx, r)
	if err != nil {
		return resp, err
	}
	root := guard.CallerOf(ctx).Root
	if w := tenants.Unfinished(s.svc.auth.Store.Copy(), root); w != nil {
		resp.Warnings = append(resp.Warnings, w)
	}
	if !root {
		return resp, nil
	}
	s.svc.tenants.NameUnavailable(ctx, s.svc.auth.Store.Copy(), resp.GetProblems())
	for _, w := range resp.GetWarnings() {
		if w.Kind == problem.QuotaFull.Name {
			w.Text = s.svc.tenants.NameQuotas(ctx, s.svc.auth.Store.Copy(), w.Text)
		}
	}
	return resp, err
}
