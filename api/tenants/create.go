package tenants

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"maps"
	"math"
	mathrand "math/rand/v2"
	"slices"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// TenantCreate implements pontoonpb.TenantsServer.
func (s *Service) TenantCreate(ctx context.Context, r *pontoonpb.TenantCreateRequest) (*pontoonpb.TenantCreateResponse, error) {
	password := r.Password
	r.Password = "" // whatever sees the request later must not log it
	r.Prefix = []byte(cmp.Or(string(r.Prefix), "/"+r.Name+"/"))
	quotas, err := checkCreate(r, password)
	if err != nil {
		return nil, err
	}
	c, err := s.deps.Users(ctx)
	if err != nil {
		return nil, err
	}
	members, err := s.deps.Cluster.MemberList(ctx, &pb.MemberListRequest{})
	if err != nil {
		return nil, err
	}
	resp := &pontoonpb.TenantCreateResponse{}
	for _, m := range members.Members {
		resp.Endpoints = append(resp.Endpoints, m.ClientURLs...)
	}
	stored, err := s.settings(ctx)
	if err != nil {
		return nil, err
	}
	resp.Warnings = s.warnings(stored)
	t := c.Tenant(r.Prefix)
	exists := t.GetName() == r.Name && !t.Deleting && c.User(r.Name) != nil
	if exists {
		resp.Tenant = t
		resp.Existed = true
		if err := s.checkCredentials(ctx, c, r, password); err != nil {
			return nil, err
		}
		return resp, s.addLimits(ctx, r, usersOf(c, t), quotas, stored, resp)
	}
	if err := s.checkNew(ctx, c, r, stored); err != nil {
		return nil, err
	}
	if t != nil && r.SameCustomer { // it still has its quotas
		if quotas, err = missingLimits(r.Name, quotas, stored); err != nil {
			return nil, err
		}
	}
	maps.Copy(stored, quotas)
	resp.Limits = storedLimits(stored, r.Prefix, []string{r.Name})
	resp.Tenant = &pontoonpb.AuthTenant{Name: r.Name, Prefix: r.Prefix, Members: []string{r.Name}}
	if r.Preview {
		return resp, nil
	}
	add := addCommand(r)
	if !r.Certificate {
		if password == "" {
			password = rand.Text()
			resp.Password = password
		}
		if add.PasswordHash, err = s.deps.Passwords.Hash(ctx, password); err != nil {
			return nil, s.deps.ClusterError(ctx, err)
		}
	}
	command := &pontoonpb.AuthCommand{Method: "TenantAdd", Settings: quotas}
	return resp, retryStale(func() error {
		return s.whileReserved(ctx, r.Prefix, func(reservation uint64) error {
			return s.tryWithStart(ctx, command, add, func(c *auth.Copy) (*pontoonpb.TenantStart, error) {
				return s.chooseStart(ctx, c, r, reservation, resp.Tenant)
			})
		})
	})
}

// whileReserved calls add once every write to a prefix that expects no tenant has either taken effect or will be rejected.
// If add succeeds, it must have used the reservation. That is 0 until the upgrade from 0.9.0 is finished.
func (s *Service) whileReserved(ctx context.Context, prefix []byte, add func(reservation uint64) error) error {
	err := s.ask(ctx, s.deps.Placement.Reserves)
	if status.Code(err) == codes.FailedPrecondition {
		return add(0)
	}
	if err != nil {
		return err
	}
	reservation := &pontoonpb.TenantReservation{Id: 1 + mathrand.Uint64N(math.MaxUint64), Prefix: prefix}
	_, err = s.deps.Change(ctx, &pontoonpb.AuthCommand{Method: "TenantReserve"}, reservation)
	if err == nil {
		err = add(reservation.Id)
	}
	if err != nil {
		// The client may be gone. If the release fails too, the reservation expires.
		cleanup, cancel := s.briefly(context.WithoutCancel(ctx))
		defer cancel()
		_, _ = s.deps.Change(cleanup, &pontoonpb.AuthCommand{Method: "TenantRelease"}, reservation)
	}
	return err
}

func addCommand(r *pontoonpb.TenantCreateRequest) *pontoonpb.TenantAddCommand {
	return &pontoonpb.TenantAddCommand{Name: r.Name, Prefix: r.Prefix, SameCustomer: r.SameCustomer, Certificate: r.Certificate}
}

// checkNew returns why a tenant cannot be added, or nil.
func (s *Service) checkNew(ctx context.Context, c *auth.Copy, r *pontoonpb.TenantCreateRequest, stored map[string][]byte) error {
	preview := addCommand(r)
	preview.Preview = true
	if _, err := s.deps.Change(ctx, &pontoonpb.AuthCommand{Method: "TenantAdd"}, preview); err != nil {
		return err
	}
	// Until the upgrade from 0.8.0 is finished, the state machine accepts a remembered name. Only a password protects its successor.
	if c.WasDeleted(r.Name) && r.Certificate && !r.SameCustomer {
		return status.Errorf(codes.FailedPrecondition, "pontoon: a deleted tenant had the name %q, and its certificates would open "+
			"the new one: choose another name or a password, or pass --same-customer if that customer returns", r.Name)
	}
	if err := gate.CheckOpen(stored, r.Prefix); err != nil {
		return err
	}
	revives, err := s.revives(ctx, c, r)
	if err != nil {
		return err
	}
	if revives {
		return nil
	}
	return s.checkUnused(ctx, r.Prefix)
}

// revives reports whether a request returns a prefix to its customer, who may then keep its keys and leases.
func (s *Service) revives(ctx context.Context, c *auth.Copy, r *pontoonpb.TenantCreateRequest) (bool, error) {
	hasCustomer := c.Tenant(r.Prefix) != nil || c.RetiredPrefix(r.Prefix) != nil
	if !r.SameCustomer || !hasCustomer {
		return false, nil
	}
	err := s.ask(ctx, s.deps.Placement.Retires)
	if status.Code(err) == codes.FailedPrecondition { // the rules of 0.8.0 would replace the record
		return false, nil
	}
	return err == nil, err
}

// chooseStart returns the start for adding a tenant, and sets the revisions that its record will have in t.
func (s *Service) chooseStart(
	ctx context.Context, c *auth.Copy, r *pontoonpb.TenantCreateRequest, reservation uint64, t *pontoonpb.AuthTenant,
) (*pontoonpb.TenantStart, error) {
	revives, err := s.revives(ctx, c, r)
	if err != nil {
		return nil, err
	}
	start, err := s.newStart(ctx, c, r.Prefix)
	if err != nil {
		return nil, err
	}
	if !start.Empty && !revives {
		return nil, notEmpty(r.Prefix)
	}
	start.Reservation = reservation
	if old := c.Tenant(r.Prefix); old != nil && revives {
		t.Created = old.Created
		t.Start = old.Start
		t.StartsEmpty = old.StartsEmpty
	} else {
		t.Created = start.Revision
		t.Start = start.Revision
		t.StartsEmpty = start.Empty
	}
	return start, nil
}

// checkCreate checks what needs no state, and returns the settings of the quotas.
func checkCreate(r *pontoonpb.TenantCreateRequest, password string) (quotas map[string][]byte, err error) {
	switch {
	case !tenancy.ValidName(r.Name):
		return nil, status.Errorf(codes.InvalidArgument, "pontoon: invalid tenant name %.80q: expected up to 63 letters, "+
			"digits, dots, hyphens and underscores, beginning with a letter or digit", r.Name)
	case r.Certificate && password != "":
		return nil, status.Error(codes.InvalidArgument, "pontoon: invalid credentials: expected a password or a certificate, but not both")
	}
	l, quotas := r.GetLimits(), map[string][]byte{}
	for _, q := range []quota.Quota{
		{
			Prefix: string(r.Prefix),
			Bytes:  l.GetBytes(), Keys: l.GetKeys(), Writes: l.GetWrites(), Reads: l.GetReads(), Watchers: l.GetWatchers(),
		},
		{User: r.Name, Connections: l.GetConnections(), Leases: l.GetLeases()},
	} {
		if q.Limits == (quota.Limits{}) {
			continue
		}
		if err := q.Check(); err != nil {
			return nil, status.Errorf(codes.InvalidArgument, "pontoon: %v", err)
		}
		quotas[q.Setting()] = q.Value()
	}
	return quotas, cmp.Or(checkReserved(r.Prefix), auth.CheckPassword(password))
}

func checkReserved(prefix []byte) error {
	if len(prefix) > 0 && tenancy.Overlap(prefix, []byte(gate.StatePrefix)) {
		return status.Errorf(codes.InvalidArgument,
			"pontoon: invalid prefix %q: it overlaps %q, which has the records of adoptions", prefix, gate.StatePrefix)
	}
	return nil
}

func notEmpty(prefix []byte) error {
	return status.Errorf(codes.FailedPrecondition, "pontoon: the prefix %q already has keys: delete them, "+
		"choose another prefix, or give them to a user with `pontoon tenant namespace set`", prefix)
}

// differs rejects a request for a tenant that exists with other properties.
func differs(name, what, command string) error {
	return status.Errorf(codes.AlreadyExists, "pontoon: tenant %s already exists with other %s: "+
		"choose another name, or change them with `%s`", name, what, command)
}

// checkCredentials returns an error unless an existing tenant has the credentials that a request asks for.
func (s *Service) checkCredentials(ctx context.Context, c *auth.Copy, r *pontoonpb.TenantCreateRequest, password string) error {
	if u := c.User(r.Name); !bytes.Equal(u.GetNamespace(), r.Prefix) || u.NoPassword != r.Certificate {
		return differs(r.Name, "credentials", "etcdctl user")
	}
	if password != "" {
		if err := s.deps.Passwords.Check(ctx, c, "", r.Name, password); errors.Is(err, rpctypes.ErrGRPCAuthFailed) {
			return differs(r.Name, "credentials", "etcdctl user passwd")
		} else if err != nil {
			return s.deps.ClusterError(ctx, err)
		}
	}
	return nil
}

// addLimits gives an existing tenant the requested limits that it lacks, as after a restore from a snapshot.
func (s *Service) addLimits(
	ctx context.Context, r *pontoonpb.TenantCreateRequest, users []string, quotas, stored map[string][]byte,
	resp *pontoonpb.TenantCreateResponse,
) error {
	changed, err := missingLimits(r.Name, quotas, stored)
	if err != nil {
		return err
	}
	maps.Copy(stored, changed)
	resp.Limits = storedLimits(stored, r.Prefix, users)
	resp.LimitsAdded = len(changed) > 0
	if r.Preview {
		return nil
	}
	return s.ask(ctx, func(ctx context.Context) error {
		for _, name := range slices.Sorted(maps.Keys(changed)) {
			if err := s.deps.Placement.PutQuota(ctx, resp.Tenant, name, changed[name]); err != nil {
				return err
			}
		}
		return nil
	})
}

// missingLimits returns the settings that add the requested limits to a tenant's stored ones. It changes no limit that is
// set, because the request may be older than a pontoon tenant set.
func missingLimits(tenant string, quotas, stored map[string][]byte) (map[string][]byte, error) {
	changed := map[string][]byte{}
	for name, value := range quotas {
		asked, _, _ := quota.Parse(name, value)
		q, _, _ := quota.Parse(name, stored[name])
		was := q.Limits
		limits := q.ByName()
		for field, limit := range asked.ByName() {
			if have := limits[field]; *have == 0 {
				*have = *limit
			} else if *limit != 0 && *limit != *have {
				return nil, differs(tenant, "limits", "pontoon tenant set "+tenant)
			}
		}
		if q.Limits != was {
			changed[name] = q.Value()
		}
	}
	return changed, nil
}

func storedLimits(stored map[string][]byte, prefix []byte, users []string) *pontoonpb.TenantLimits {
	return limitsOf(prefix, users, func(setting string) []byte { return stored[setting] })
}

// checkUnused returns an error if a new tenant would inherit keys or leases.
func (s *Service) checkUnused(ctx context.Context, prefix []byte) error {
	if keys, err := s.countKeys(ctx, prefix, 0); err != nil || keys > 0 {
		return cmp.Or(err, notEmpty(prefix))
	}
	return s.leasePages(ctx, leaseowner.InNamespace(string(prefix)), func([]*pontoonpb.OwnedLease) error {
		return status.Errorf(codes.FailedPrecondition, "pontoon: the prefix %[1]q still has leases: "+
			"choose another prefix, or run `pontoon tenant leases revoke --namespace %[1]q`", prefix)
	})
}
