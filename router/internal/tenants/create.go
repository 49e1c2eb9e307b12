package tenants

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"regexp"
	"slices"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/adopt/gate"
	"github.com/pontoon-kv/pontoon/internal/quota"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// validName fits a certificate's common name, and needs no quoting in a shell or in NAME:PASSWORD.
var validName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$`)

// startAttempts limits the retries of a command whose start is overtaken by deletions or compactions.
const startAttempts = 50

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
	resp := &pontoonpb.TenantCreateResponse{Warnings: s.warnings()}
	for _, m := range members.Members {
		resp.Endpoints = append(resp.Endpoints, m.ClientURLs...)
	}
	if t := c.Tenant(r.Prefix); t.GetName() == r.Name && !t.Deleting {
		resp.Tenant, resp.Existed = t, true
		return resp, s.checkRepeated(ctx, c, r, password, quotas)
	}
	add := &pontoonpb.TenantAddCommand{Name: r.Name, Prefix: r.Prefix, Preview: true}
	command := &pontoonpb.AuthCommand{Method: "TenantAdd", Settings: quotas}
	if _, err := s.deps.Change(ctx, proto.CloneOf(command), add); err != nil {
		return nil, err
	}
	if r.Preview {
		resp.Tenant = &pontoonpb.AuthTenant{Name: r.Name, Prefix: r.Prefix, Members: []string{r.Name}}
		keys, err := s.countKeys(ctx, r.Prefix, 0)
		if keys > 0 {
			return nil, notEmpty(r.Prefix)
		}
		return resp, err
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

// checkCreate checks what needs no state, and returns the settings of the quotas.
func checkCreate(r *pontoonpb.TenantCreateRequest, password string) (quotas map[string][]byte, err error) {
	switch {
	case !validName.MatchString(r.Name):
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
		"choose another prefix, or give them to a user with `pontoon namespace set`", prefix)
}

// checkRepeated returns an error unless an existing tenant is the one that a request asks for.
func (s *Service) checkRepeated(
	ctx context.Context, c *auth.Copy, r *pontoonpb.TenantCreateRequest, password string, quotas map[string][]byte,
) error {
	differs := func(what, command string) error {
		return status.Errorf(codes.AlreadyExists, "pontoon: tenant %s already exists with other %s: "+
			"choose another name, or change them with `%s`", r.Name, what, command)
	}
	if u := c.User(r.Name); !bytes.Equal(u.GetNamespace(), r.Prefix) || u.NoPassword != r.Certificate {
		return differs("credentials", "etcdctl user")
	}
	if password != "" {
		if err := s.deps.Passwords.Check(ctx, c, "", r.Name, password); errors.Is(err, rpctypes.ErrGRPCAuthFailed) {
			return differs("credentials", "etcdctl user passwd")
		} else if err != nil {
			return s.deps.ClusterError(ctx, err)
		}
	}
	stored, err := s.settings(ctx)
	for name, value := range quotas {
		if err == nil && !bytes.Equal(stored[name], value) {
			return differs("limits", "pontoon quota set")
		}
	}
	return err
}

// SetNamespace executes NamespaceSet, which creates or joins a tenant.
func (s *Service) SetNamespace(ctx context.Context, r *pontoonpb.NamespaceSetRequest) error {
	if err := checkReserved(r.Prefix); err != nil {
		return err
	}
	// Only the log can tell whether the command follows the end of the upgrade, and so needs a start.
	if _, err := s.deps.Change(ctx, &pontoonpb.AuthCommand{Method: "NamespaceSet"}, r); !errors.Is(err, tenancy.ErrStaleStart) {
		return err
	}
	return s.withStart(ctx, &pontoonpb.AuthCommand{Method: "NamespaceSet"}, r, func(c *auth.Copy) (*pontoonpb.TenantStart, error) {
		if slices.ContainsFunc(usersOf(c, c.Tenant(r.Prefix)), func(user string) bool { return user != r.User }) {
			return &pontoonpb.TenantStart{Prefix: r.Prefix}, nil // joining needs no revision
		}
		return s.newStart(ctx, c, r.Prefix)
	})
}

// AddUser executes UserAdd. If the user returns to a tenant without users or keys, the name has been reused, so the
// tenant starts anew.
func (s *Service) AddUser(ctx context.Context, r *pb.AuthUserAddRequest) error {
	return s.withStart(ctx, &pontoonpb.AuthCommand{Method: "UserAdd"}, r, func(c *auth.Copy) (*pontoonpb.TenantStart, error) {
		for _, t := range c.Tenants() {
			if slices.Contains(t.Members, r.Name) && len(usersOf(c, t)) == 0 {
				return s.newStart(ctx, c, t.Prefix)
			}
		}
		return nil, nil
	})
}

// withStart executes a command with the start that choose returns, and retries if that has become stale.
func (s *Service) withStart(
	ctx context.Context, command *pontoonpb.AuthCommand, req proto.Message, choose func(*auth.Copy) (*pontoonpb.TenantStart, error),
) error {
	for range startAttempts {
		c, err := s.deps.Users(ctx)
		if err != nil {
			return err
		}
		attempt := proto.CloneOf(command)
		if attempt.Start, err = choose(c); err == nil {
			_, err = s.deps.Change(ctx, attempt, req)
		}
		if !errors.Is(err, tenancy.ErrStaleStart) && !errors.Is(err, rpctypes.ErrGRPCCompacted) {
			return err
		}
	}
	return tenancy.ErrStaleStart
}

// newStart returns a start above all writes of the users that c no longer has.
func (s *Service) newStart(ctx context.Context, c *auth.Copy, prefix []byte) (*pontoonpb.TenantStart, error) {
	start := &pontoonpb.TenantStart{Prefix: prefix, AuthVersion: c.Version()}
	err := s.ask(ctx, func(ctx context.Context) (err error) {
		start.Revision, err = s.deps.Placement.NewStart(ctx)
		return err
	})
	if err != nil {
		return nil, err
	}
	keys, err := s.countKeys(ctx, prefix, start.Revision)
	start.Empty = keys == 0
	return start, err
}

func (s *Service) countKeys(ctx context.Context, prefix []byte, revision int64) (int64, error) {
	resp, err := s.deps.KV.Range(ctx, &pb.RangeRequest{Key: prefix, RangeEnd: tenancy.End(prefix), Revision: revision, CountOnly: true})
	return resp.GetCount(), err
}

// usersOf returns the members of a tenant that exist.
func usersOf(c *auth.Copy, t *pontoonpb.AuthTenant) []string {
	return slices.DeleteFunc(slices.Clone(t.GetMembers()), func(name string) bool { return c.User(name) == nil })
}
