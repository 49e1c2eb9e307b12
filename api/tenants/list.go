package tenants

import (
	"context"
	"fmt"
	"time"

	"github.com/pontoon-kv/pontoon/api/usage"
	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/cluster/adopt"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/internal/tenancy/lookup"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// leasesCountedMax limits the cost of a list of all tenants, which the console polls.
const leasesCountedMax = 100_000

// notFound returns the error for a name or prefix that no tenant has.
func notFound(c *auth.Copy, text string) error {
	if c.RetiredName(text) == nil && retiredPrefixOf(c, text) == nil {
		return status.Errorf(codes.NotFound, "pontoon: tenant %.200q not found: see `pontoon tenant list`", text)
	}
	return status.Errorf(codes.NotFound, "pontoon: tenant %.200q not found: it is retired, because a deleted tenant or user had it: "+
		"`pontoon tenant create --same-customer` returns it to that customer, and `pontoon tenant forget` frees it", text)
}

// TenantList implements pontoonpb.TenantsServer.
func (s *Service) TenantList(ctx context.Context, r *pontoonpb.TenantListRequest) (*pontoonpb.TenantListResponse, error) {
	c, err := s.deps.Users(ctx)
	if err != nil {
		return nil, err
	}
	tenants := c.Tenants()
	if r.Tenant != "" {
		t := tenancy.Find(tenants, r.Tenant)
		if t == nil {
			return nil, notFound(c, r.Tenant)
		}
		tenants = []*pontoonpb.AuthTenant{t}
	}
	current, floor, err := s.revisions(ctx)
	if err == nil {
		err = s.SyncFloors(ctx)
	}
	if err != nil {
		return nil, err
	}
	resp := &pontoonpb.TenantListResponse{Revision: current}
	if r.Retired {
		resp.Retired = c.Retired()
	}
	for _, t := range tenants {
		resp.Tenants = append(resp.Tenants, &pontoonpb.TenantStatus{
			Tenant: t, Label: tenancy.Label(t), Users: usersOf(c, t), Floor: max(floor, s.deps.Floors.History(t).Floor()), Leases: -1,
		})
	}
	if !r.Usage || len(tenants) == 0 {
		return resp, nil
	}
	// An unavailable range must not hide the tenants, so the parts share less time than clients usually wait.
	add := func(what string, part func(context.Context, *pontoonpb.TenantListResponse) error) {
		ctx, cancel := s.briefly(ctx)
		defer cancel()
		if err := part(ctx, resp); err != nil {
			resp.Errors = append(resp.Errors, "failed to read "+what+": "+status.Convert(err).Message())
		}
	}
	add("the health of the ranges", s.addOutage)
	add("the quotas", s.addQuotas)
	add("the retention", func(ctx context.Context, resp *pontoonpb.TenantListResponse) error {
		stored, err := s.settings(ctx)
		if err == nil {
			resp.Warnings = s.warnings(stored)
		}
		return err
	})
	add("the load", s.addLoad)
	add("the leases", s.addLeases)
	add("the adoptions", func(ctx context.Context, resp *pontoonpb.TenantListResponse) error {
		return s.addAdoptions(ctx, c, resp)
	})
	return resp, nil
}

// TenantIdentify implements pontoonpb.TenantsServer.
func (s *Service) TenantIdentify(ctx context.Context, r *pontoonpb.TenantIdentifyRequest) (*pontoonpb.TenantIdentifyResponse, error) {
	// A standby that has had a response needs one from then on, which a node of 0.9.0 cannot give.
	if err := s.ask(ctx, s.deps.Placement.Identifies); err != nil {
		return nil, err
	}
	c, err := s.deps.Users(ctx)
	if err != nil {
		return nil, err
	}
	t := lookup.OfKey(c.Tenants(), r.Prefix)
	if t == nil || t.Deleting {
		return nil, status.Error(codes.NotFound, "pontoon: the prefix belongs to no tenant")
	}
	return &pontoonpb.TenantIdentifyResponse{Created: t.Created}, nil
}

// briefly returns the context for a read that a command can do without.
func (s *Service) briefly(ctx context.Context) (context.Context, context.CancelFunc) {
	wait := s.deps.Timeout / 4
	if deadline, ok := ctx.Deadline(); ok {
		wait = min(wait, time.Until(deadline)/3)
	}
	return context.WithTimeout(ctx, wait)
}

func (s *Service) addQuotas(ctx context.Context, resp *pontoonpb.TenantListResponse) error {
	states, err := s.quotas(ctx)
	if err != nil {
		return err
	}
	for _, row := range resp.Tenants {
		state, _ := states.of(quota.Quota{Prefix: string(row.Tenant.Prefix)})
		row.Measured, row.Full = state != nil && !state.Counting, state.GetFull()
		row.Bytes, row.Keys = int64(state.GetBytes()), int64(state.GetKeys())
		row.Limits = limitsOf(row.Tenant.Prefix, row.Users, func(setting string) []byte { return states[setting].GetLimits() })
	}
	return nil
}

func (s *Service) addLoad(ctx context.Context, resp *pontoonpb.TenantListResponse) error {
	byUser, missing, err := s.deps.Load(ctx)
	if err != nil {
		return err
	}
	resp.Errors = append(resp.Errors, missing...)
	for _, row := range resp.Tenants {
		sum := usage.Table{}
		for _, user := range row.Users {
			if load := byUser[user]; load != nil {
				load.User, load.Share, load.Resource = "", 0, ""
				sum.Add(load)
			}
		}
		row.Load = sum[""]
	}
	return nil
}

func (s *Service) addLeases(ctx context.Context, resp *pontoonpb.TenantListResponse) error {
	var filter leaseowner.Filter
	if len(resp.Tenants) == 1 {
		filter = leaseowner.InNamespace(string(resp.Tenants[0].Tenant.Prefix))
	}
	counts, total := map[string]int64{}, 0
	err := s.leasePages(ctx, filter, func(page []*pontoonpb.OwnedLease) error {
		for _, l := range page {
			counts[string(l.Owner.GetNamespace())]++
		}
		if total += len(page); total > leasesCountedMax {
			return fmt.Errorf("there are more than %d: count them with `pontoon tenant leases list`", leasesCountedMax)
		}
		return nil
	})
	if err != nil {
		return err
	}
	for _, row := range resp.Tenants {
		row.Leases = counts[string(row.Tenant.Prefix)]
	}
	return nil
}

func (s *Service) addAdoptions(ctx context.Context, c *auth.Copy, resp *pontoonpb.TenantListResponse) error {
	adoptions, err := s.adoptions(ctx, c)
	for _, row := range resp.Tenants {
		for _, a := range adoptions[row.Tenant] {
			row.Adoptions = append(row.Adoptions, &pontoonpb.TenantAdoption{
				Name: a.Name, Phase: string(a.Phase), Source: a.From.String(), Error: a.Error,
			})
		}
	}
	return err
}

type adoption struct {
	adopt.Record
	modRevision int64
}

// adoptions returns the adoptions by the tenant that gets their keys. One that is wider than a tenant counts for each that it
// covers, until it is done.
func (s *Service) adoptions(ctx context.Context, c *auth.Copy) (map[*pontoonpb.AuthTenant][]adoption, error) {
	prefix, out := []byte(adopt.RecordPrefix), map[*pontoonpb.AuthTenant][]adoption{}
	resp, err := s.deps.KV.Range(ctx, &pb.RangeRequest{Key: prefix, RangeEnd: tenancy.End(prefix)})
	for _, kv := range resp.GetKvs() {
		r, err := adopt.DecodeRecord(kv)
		if err != nil {
			continue // adopt status reports it
		}
		tenants := []*pontoonpb.AuthTenant{c.TenantOfKey([]byte(r.As))}
		if tenants[0] == nil && r.Phase != adopt.Done {
			tenants = r.Touched(c.Tenants(), r.As)
		}
		for _, t := range tenants {
			out[t] = append(out[t], adoption{r, kv.ModRevision})
		}
	}
	return out, s.nameRanges(ctx, ids.UserPrefixSpan(prefix), err)
}
