package tenants

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"maps"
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
	"google.golang.org/protobuf/proto"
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
	c, err := s.begin(ctx)
	if err != nil {
		return nil, err
	}
	members, err := s.deps.Cluster.MemberList(ctx, &pb.MemberListRequest{})
	if err != nil {
		return nil, err
	}
	resp := &pontoonpb.TenantCreateResponse{Warnings: slices.Concat(s.warnings(), s.upgradeWarnings(ctx, r.Name), reuseWarnings(c, r))}
	for _, m := range members.Members {
		resp.Endpoints = append(resp.Endpoints, m.ClientURLs...)
	}
	stored, err := s.settings(ctx)
	if err != nil {
		return nil, err
	}
	if t := c.Tenant(r.Prefix); t.GetName() == r.Name && !t.Deleting {
		resp.Tenant, resp.Existed = t, true
		if err := s.checkCredentials(ctx, c, r, password); err != nil {
			return nil, err
		}
		return resp, s.addLimits(ctx, r, usersOf(c, t), quotas, stored, resp)
	}
	maps.Copy(stored, quotas)
	resp.Limits = storedLimits(stored, r.Prefix, []string{r.Name})
	add := &pontoonpb.TenantAddCommand{Name: r.Name, Prefix: r.Prefix, Preview: true}
	command := &pontoonpb.AuthCommand{Method: "TenantAdd", Settings: quotas}
	if _, err := s.deps.Change(ctx, proto.CloneOf(command), add); err != nil {
		return nil, err
	}
	if err := s.checkUnused(ctx, r.Prefix, stored); err != nil {
		return nil, err
	}
	if r.Preview {
		resp.Tenant = &pontoonpb.AuthTenant{Name: r.Name, Prefix: r.Prefix, Members: []string{r.Name}}
		return resp, nil
	}
	if add.Preview = false; !r.Certificate {
		if password == "" {
			password = rand.Text()
			resp.Password = password
		}
		if add.PasswordHash, err = s.deps.Passwords.Hash(ctx, password); err != nil {
			return nil, s.deps.ClusterError(ctx, err)
		}
	}
	err = s.withStart(ctx, command, add, func(c *auth.Copy) (*pontoonpb.TenantStart, error) {
		start, err := s.newStart(ctx, c, r.Prefix)
		if err == nil && !start.Empty {
			err = notEmpty(r.Prefix)
		}
		resp.Tenant = &pontoonpb.AuthTenant{
			Name: r.Name, Prefix: r.Prefix, Members: []string{r.Name},
			Created: start.GetRevision(), Start: start.GetRevision(), StartsEmpty: true,
		}
		return start, err
	})
	return resp, err
}

// reuseWarnings says what becomes of the certificates of a deleted tenant that had the name.
func reuseWarnings(c *auth.Copy, r *pontoonpb.TenantCreateRequest) []string {
	reused := "a deleted tenant had the name " + r.Name
	if c.DeletedNames().GetOverflowed() && (c.User(r.Name) == nil || c.WasDeleted(r.Name)) {
		reused = "a deleted tenant may have had the name " + r.Name
	} else if !c.WasDeleted(r.Name) {
		return nil
	}
	if !r.Certificate {
		return []string{reused + ", so this one accepts only its password, and no certificate"}
	}
	return []string{reused + ", and its certificates cannot be told from the new tenant's: " +
		"revoke them with --client-crl-file on all nodes, or use another name or a password"}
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
		{Prefix: string(r.Prefix), Limits: quota.Limits{
			Bytes: l.GetBytes(), Keys: l.GetKeys(), Writes: l.GetWrites(), Reads: l.GetReads(), Watchers: l.GetWatchers(),
		}},
		{User: r.Name, Limits: quota.Limits{Connections: l.GetConnections(), Leases: l.GetLeases()}},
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

// addLimits gives an existing tenant the requested limits that it lacks, as after a restore from a snapshot. It changes no
// limit that is set, because the request may be older than a pontoon tenant set.
func (s *Service) addLimits(
	ctx context.Context, r *pontoonpb.TenantCreateRequest, users []string, quotas, stored map[string][]byte,
	resp *pontoonpb.TenantCreateResponse,
) error {
	var changed []string
	for _, name := range slices.Sorted(maps.Keys(quotas)) {
		asked, _, _ := quota.Parse(name, quotas[name])
		q, _, _ := quota.Parse(name, stored[name])
		was, limits := q.Limits, q.ByName()
		for field, limit := range asked.ByName() {
			if have := limits[field]; *have == 0 {
				*have = *limit
			} else if *limit != 0 && *limit != *have {
				return differs(r.Name, "limits", "pontoon tenant set "+r.Name)
			}
		}
		if q.Limits != was {
			changed, stored[name] = append(changed, name), q.Value()
		}
	}
	resp.Limits, resp.LimitsAdded = storedLimits(stored, r.Prefix, users), len(changed) > 0
	if r.Preview {
		return nil
	}
	return s.ask(ctx, func(ctx context.Context) error {
		for _, name := range changed {
			if err := s.deps.Placement.PutQuota(ctx, resp.Tenant, name, stored[name]); err != nil {
				return err
			}
		}
		return nil
	})
}

func storedLimits(stored map[string][]byte, prefix []byte, users []string) *pontoonpb.TenantLimits {
	return limitsOf(prefix, users, func(setting string) []byte { return stored[setting] })
}

// checkUnused returns an error if a new tenant would inherit keys or leases, or could not write.
func (s *Service) checkUnused(ctx context.Context, prefix []byte, stored map[string][]byte) error {
	if err := gate.CheckOpen(stored, prefix); err != nil {
		return err
	}
	if keys, err := s.countKeys(ctx, prefix, 0); err != nil || keys > 0 {
		return cmp.Or(err, notEmpty(prefix))
	}
	return s.leasePages(ctx, leaseowner.InNamespace(string(prefix)), func([]*pontoonpb.OwnedLease) error {
		return status.Errorf(codes.FailedPrecondition, "pontoon: the prefix %[1]q still has leases: "+
			"choose another prefix, or run `pontoon tenant leases revoke --namespace %[1]q`", prefix)
	})
}
