package tenants

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/cluster/adopt"
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// A deletion proceeds in small steps, so that it does not stall the tenants that share its ranges.
const (
	keysPerStep   = 1000
	leasesPerStep = 32
)

const historyStays = "automatic compaction is off, so the tenant's history stays on disk until you run `etcdctl compaction` as root, " +
	"or set a retention with `pontoon cluster retention`"

// TenantDelete implements pontoonpb.TenantsServer.
func (s *Service) TenantDelete(ctx context.Context, r *pontoonpb.TenantDeleteRequest) (*pontoonpb.TenantDeleteResponse, error) {
	c, err := s.deps.Users(ctx)
	if err != nil {
		return nil, err
	}
	t := tenancy.Find(c.Tenants(), r.Tenant)
	if t == nil || r.Previewed != nil && !tenancy.Same(t, r.Previewed) {
		return &pontoonpb.TenantDeleteResponse{}, nil
	}
	// A user's name may be that of a tenant that an earlier run of this command has deleted.
	if r.Tenant != tenancy.Label(t) && r.Tenant != string(t.Prefix) {
		return nil, status.Errorf(codes.FailedPrecondition,
			"pontoon: %q is a user, not a tenant: to delete its tenant, run `pontoon tenant delete %s`", r.Tenant, tenancy.Label(t))
	}
	stored, err := s.settings(ctx)
	if err != nil {
		return nil, err
	}
	settings := removalsOf(c, t, stored)
	remaining := maps.Clone(stored)
	maps.Copy(remaining, settings)
	if err := gate.CheckOpen(remaining, t.Prefix); err != nil { // the deletion would stop halfway
		return nil, err
	}
	removals, err := s.endingRules(ctx, t, stored)
	if err != nil {
		return nil, err
	}
	maps.Copy(removals, settings)
	resp := &pontoonpb.TenantDeleteResponse{Tenant: t, Settings: slices.Sorted(maps.Keys(removals))}
	resp.Retires = s.ask(ctx, s.deps.Placement.Retires) == nil
	if retention, _ := setting.ReadRetention(stored, s.deps.Retention); retention.Off() {
		resp.Warnings = []string{historyStays}
	} else {
		resp.History = fmt.Sprintf("Its history stays on disk until the first compaction after the retention of %v has passed.", retention)
	}
	// An outage of the adoption records must not delay the lockout. An adoption that is copying has closed the prefix.
	optional, cancel := s.briefly(ctx)
	defer cancel()
	if adoptions, err := s.adoptions(optional, c); err == nil {
		if resp.Adoptions, err = finished(adoptions[t]); err != nil {
			return nil, err
		}
	}
	if r.Preview {
		return resp, s.count(ctx, resp, r.Previewed != nil)
	}
	if err := s.remove(ctx, c, resp, settings); err != nil && !errors.Is(err, tenancy.ErrGone) { // then another call has finished
		return nil, err
	}
	return resp, nil
}

// Unfinished returns a warning if tenants are being deleted, or nil. It names them only for root, and in quotes, which debug
// bundles redact.
func Unfinished(c *auth.Copy, root bool) *pontoonpb.Problem {
	var names []string
	for _, t := range c.Tenants() {
		if t.Deleting {
			names = append(names, strconv.Quote(cmp.Or(t.Name, string(t.Prefix))))
		}
	}
	if len(names) == 0 {
		return nil
	}
	text := "the deletion of " + humanize.GroupedCount(len(names), "tenant") + " has not finished"
	if root {
		text += ": " + humanize.FirstOf(names, tenantsNamedMax)
	}
	return problem.TenantDeleting.New(text)
}

// finished returns the names of a tenant's adoptions, or an error if one is in progress.
func finished(adoptions []adoption) (names []string, _ error) {
	for _, a := range adoptions {
		if a.Phase != adopt.Done {
			return nil, status.Errorf(codes.FailedPrecondition, "pontoon: adoption %[1]s into the tenant is %[2]s: "+
				"finish it, or run `pontoon adopt abort %[1]s`", a.Name, a.Phase)
		}
		names = append(names, a.Name)
	}
	return names, nil
}

// count adds the keys and leases to a preview. Unless they are required, those that cannot be counted soon are -1.
func (s *Service) count(ctx context.Context, resp *pontoonpb.TenantDeleteResponse, required bool) error {
	if !required {
		var cancel context.CancelFunc
		ctx, cancel = s.briefly(ctx)
		defer cancel()
	}
	var wg sync.WaitGroup
	var keysErr error
	wg.Go(func() { resp.Keys, keysErr = s.countKeys(ctx, resp.Tenant.Prefix, 0) })
	leasesErr := s.leasePages(ctx, leaseowner.InNamespace(string(resp.Tenant.Prefix)), func(page []*pontoonpb.OwnedLease) error {
		resp.Leases += int64(len(page))
		return nil
	})
	if wg.Wait(); required {
		return cmp.Or(keysErr, leasesErr)
	}
	if keysErr != nil {
		resp.Keys = -1
	}
	if leasesErr != nil {
		resp.Leases = -1
	}
	return nil
}

// remove locks a tenant out, which needs only the placement group, and then deletes its data and its record.
func (s *Service) remove(ctx context.Context, c *auth.Copy, resp *pontoonpb.TenantDeleteResponse, settings map[string][]byte) error {
	// A rate limit or a fence would obstruct the other steps.
	t := resp.Tenant
	if _, err := s.deps.Change(ctx, &pontoonpb.AuthCommand{Method: "TenantClose", Settings: settings}, t); err != nil {
		return err
	}
	if err := s.purge(ctx, c, resp); errors.Is(err, tenancy.ErrGone) {
		return err
	} else if err != nil {
		cause := status.Convert(err)
		return status.Errorf(cause.Code(), "pontoon: tenant %s is locked out, but its deletion is incomplete: %s",
			tenancy.Label(t), strings.TrimPrefix(cause.Message(), "pontoon: "))
	}
	return s.removeRecord(ctx, t)
}

// removeRecord reads the tenant and its settings again, because it may have gained users and quotas until the lockout.
func (s *Service) removeRecord(ctx context.Context, t *pontoonpb.AuthTenant) error {
	c, err := s.deps.Users(ctx)
	if err != nil {
		return err
	}
	closed := c.Tenant(t.Prefix)
	if !tenancy.Same(closed, t) {
		return tenancy.ErrGone
	}
	stored, err := s.settings(ctx)
	if err != nil {
		return err
	}
	changes, err := s.endingRules(ctx, t, stored)
	if err != nil {
		return err
	}
	maps.Copy(changes, removalsOf(c, closed, stored))
	var deleted ids.Revision
	err = s.ask(ctx, func(ctx context.Context) (err error) {
		deleted, err = s.deps.Placement.NewDeletion(ctx)
		return err
	})
	if err != nil {
		return err
	}
	if deleted > 0 {
		changes[tenancy.DeletionSetting] = tenancy.FormatDeletion(deleted)
	}
	_, err = s.deps.Change(ctx, &pontoonpb.AuthCommand{Method: "TenantRemove", Settings: changes}, t)
	return err
}

// endingRules returns the placement rules that end with a tenant, with empty values. There are some only until the upgrade
// from 0.8.0 is finished: the prefix is not retired then, so the next customer would inherit them.
func (s *Service) endingRules(ctx context.Context, t *pontoonpb.AuthTenant, stored map[string][]byte) (map[string][]byte, error) {
	out := map[string][]byte{}
	if err := s.ask(ctx, s.deps.Placement.Retires); status.Code(err) != codes.FailedPrecondition {
		return out, err
	}
	own := (&rule.Rule{Prefix: string(t.Prefix)}).Setting()
	for name, value := range stored {
		if strings.HasPrefix(name, own) && len(value) > 0 {
			out[name] = nil
		}
	}
	return out, nil
}

// removalsOf returns the settings that concern only one tenant, with empty values. Its placement rules are not among them:
// they still apply to its history, and to its keys if it returns.
func removalsOf(c *auth.Copy, t *pontoonpb.AuthTenant, stored map[string][]byte) map[string][]byte {
	own, out := gate.Prefix(string(t.Prefix)), map[string][]byte{}
	names := tenancy.Names(t, c.Tenants(), c.User(t.Name))
	ownUser := func(name string) bool {
		formerMember := c.User(name) == nil && bytes.Equal(c.RetiredName(name).GetPrefix(), t.Prefix)
		return formerMember || slices.Contains(names, name)
	}
	outside := func(s gate.Span) bool {
		return !own.Contains(s.Start) || !own.Contains(s.End) && !bytes.Equal(own.End, s.End)
	}
	for name, value := range stored {
		var fence gate.Fence
		q, isQuota, _ := quota.Parse(name, value)
		isFence := strings.HasPrefix(name, gate.FenceSetting) && json.Unmarshal(value, &fence) == nil
		ownQuota := isQuota && (own.Contains([]byte(q.Prefix)) || ownUser(q.User))
		ownFence := isFence && !slices.ContainsFunc(fence.Spans, outside)
		if ownQuota || ownFence {
			out[name] = nil
		}
	}
	return out
}

// purge deletes the data of a tenant that has no users, and counts it in resp.
func (s *Service) purge(ctx context.Context, c *auth.Copy, resp *pontoonpb.TenantDeleteResponse) error {
	all, err := s.adoptions(ctx, c)
	if err != nil {
		return err
	}
	adoptions := all[resp.Tenant]
	if resp.Adoptions, err = finished(adoptions); err != nil {
		return err
	}
	pass := &deletionPass{users: s.deps.Users, tenant: resp.Tenant}
	ctx, prefix := auth.WithPass(ctx, pass), resp.Tenant.Prefix
	if err := pass.Renew(ctx, 0); err != nil {
		return err
	}
	for from, end := prefix, tenancy.End(prefix); !bytes.Equal(from, end); {
		page, err := s.deps.KV.Range(ctx, &pb.RangeRequest{Key: from, RangeEnd: end, Limit: keysPerStep, KeysOnly: true})
		if err != nil {
			return s.nameRanges(ctx, ids.UserPrefixSpan(prefix), err)
		}
		to := end
		if page.More {
			to = ids.Next(page.Kvs[len(page.Kvs)-1].Key)
		}
		deleted, err := s.deps.KV.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: from, RangeEnd: to})
		if err != nil {
			return s.nameRanges(ctx, ids.UserPrefixSpan(prefix), err)
		}
		from, resp.Keys = to, resp.Keys+deleted.Deleted
	}
	for _, a := range adoptions {
		if err := adopt.Erase(ctx, s.deps.KV, a.Name, a.modRevision); err != nil {
			return err
		}
	}
	filter := leaseowner.InNamespace(string(prefix))
	return s.leasePages(ctx, filter, func(page []*pontoonpb.OwnedLease) error {
		if err := pass.Renew(ctx, 0); err != nil { // a list is not fenced, so it might have a successor's leases
			return err
		}
		resp.Leases += int64(len(page))
		return s.revoke(ctx, page, filter)
	})
}

func (s *Service) revoke(ctx context.Context, leases []*pontoonpb.OwnedLease, filter leaseowner.Filter) error {
	for step := range slices.Chunk(leases, leasesPerStep) {
		var wg sync.WaitGroup
		errs := make([]error, len(step))
		for i, l := range step {
			wg.Go(func() {
				_, err := s.deps.Leases.RevokeOwned(ctx, &pontoonpb.RevokeOwnedRequest{Id: l.Id, Filter: filter})
				if !errors.Is(err, rpctypes.ErrGRPCLeaseNotFound) {
					errs[i] = err
				}
			})
		}
		wg.Wait()
		if err := cmp.Or(errs...); err != nil {
			return err
		}
	}
	return nil
}

func (s *Service) leasePages(ctx context.Context, filter leaseowner.Filter, f func([]*pontoonpb.OwnedLease) error) error {
	for after := int64(0); ; {
		page, err := s.deps.Leases.ListOwned(ctx, &pontoonpb.ListOwnedRequest{Filter: filter, After: after})
		if err != nil || len(page.Leases) == 0 {
			return s.nameRanges(ctx, ids.LeaseSpan, err)
		}
		if err := f(page.Leases); err != nil {
			return err
		}
		after = page.Leases[len(page.Leases)-1].Id
	}
}

// deletionPass permits requests while a tenant exists. Removing its record moves the auth fence, so ranges reject a
// delayed request, and its renewal fails.
type deletionPass struct {
	users   func(context.Context) (*auth.Copy, error)
	tenant  *pontoonpb.AuthTenant
	version atomic.Uint64
}

// Version implements auth.Pass.
func (p *deletionPass) Version() uint64 { return p.version.Load() }

// Renew implements auth.Pass. A linearizable read has any version that a range can ask for.
func (p *deletionPass) Renew(ctx context.Context, _ uint64) error {
	c, err := p.users(auth.WithPass(ctx, p))
	if err != nil {
		return err
	}
	if !tenancy.Same(c.Tenant(p.tenant.Prefix), p.tenant) {
		return tenancy.ErrGone
	}
	p.version.Store(c.Version())
	return nil
}
