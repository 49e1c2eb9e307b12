package records

import (
	"context"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
)

// QuotaSet implements the admin call.
func (s *Service) QuotaSet(ctx context.Context, _ setting.Caller, r *pontoonpb.QuotaSetRequest) (*pontoonpb.QuotaSetResponse, error) {
	for name, limit := range r.Limits {
		if new(quota.Limits).ByName()[name] == nil || limit < 0 {
			return nil, invalid("invalid limit %.40s=%d: expected a positive number of bytes, keys, writes, reads, watchers, "+
				"connections or leases, or 0 to remove it; see pontoon quota set --help", name, limit)
		}
	}
	if r.Remove == (len(r.Limits) > 0) {
		return nil, invalid("a quota needs a limit, and a removal takes none; see pontoon quota set --help")
	}
	quotas, tenant, err := s.namedQuotas(ctx, r)
	if err != nil {
		return nil, err
	}
	in := scope{read: []string{"quota/"}} // all, because their number is limited
	for _, q := range quotas {
		in.unchanged = append(in.unchanged, q.Setting())
	}
	resp := &pontoonpb.QuotaSetResponse{Tenant: tenant}
	resp.Effects, err = s.change(ctx, in, r.Preview, func(d *draft) error {
		resp.Quotas = nil
		for _, q := range quotas {
			if err := changeQuota(d, &q, r); err != nil {
				return err
			}
			resp.Quotas = append(resp.Quotas, &pontoonpb.Quota{Prefix: q.Prefix, User: q.User, Limits: q.Map()})
		}
		if tenant != nil {
			for _, put := range d.puts {
				put.Tenant = &pontoonpb.AuthTenant{Prefix: tenant.Tenant.Prefix, Created: tenant.Tenant.Created}
			}
		}
		return nil
	})
	return resp, err
}

// namedQuotas returns the quotas that a request is for, without limits, and their tenant if it names one.
func (s *Service) namedQuotas(ctx context.Context, r *pontoonpb.QuotaSetRequest) ([]quota.Quota, *pontoonpb.TenantStatus, error) {
	if named := slices.DeleteFunc([]string{r.Prefix, r.User, r.Tenant}, func(s string) bool { return s == "" }); len(named) != 1 {
		return nil, nil, invalid("invalid quota: expected one of a key prefix, a user and a tenant")
	}
	if r.Tenant == "" {
		return []quota.Quota{{Prefix: r.Prefix, User: r.User}}, nil, nil
	}
	list, err := s.TenantList(ctx, &pontoonpb.TenantListRequest{Tenant: r.Tenant})
	if err != nil {
		return nil, nil, err
	}
	if len(list.Tenants) != 1 || list.Tenants[0].Tenant.GetDeleting() {
		return nil, nil, tenancy.ErrGone
	}
	t := list.Tenants[0]
	if len(t.Users) == 0 && (r.Limits["connections"] > 0 || r.Limits["leases"] > 0) {
		return nil, nil, refuse(codes.FailedPrecondition, "tenant %s has no user to limit: add one with pontoon tenant namespace set", t.Label)
	}
	return tenancy.Quotas(t.Tenant.Prefix, t.Users), t, nil
}

// changeQuota applies a request to the stored limits of q, and leaves the result in q.
func changeQuota(d *draft, q *quota.Quota, r *pontoonpb.QuotaSetRequest) error {
	stored, exists, _ := quota.Parse(q.Setting(), d.before[q.Setting()]) // an invalid one is ignored, and so replaced
	ofTenant := r.Tenant != ""
	if r.Remove && !exists && !ofTenant {
		return refuse(codes.NotFound, "%s has no quota; see pontoon quota list", q)
	}
	if exists && !r.Remove {
		q.Limits = stored.Limits
	}
	for name, limit := range r.Limits {
		forUsers := name == "connections" || name == "leases"
		if !ofTenant || forUsers == (q.User != "") {
			*q.ByName()[name] = limit
		}
	}
	if q.Limits == (quota.Limits{}) && (r.Remove || ofTenant) {
		return d.put(q.Setting(), nil)
	}
	if err := q.Check(); err != nil {
		return invalid("%v; see pontoon quota set --help, or pontoon tenant set for a tenant", err)
	}
	return d.put(q.Setting(), q.Value())
}
