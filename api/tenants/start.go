package tenants

import (
	"context"
	"errors"
	"slices"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

// startAttempts limits the retries of a command whose start is overtaken by deletions or compactions.
const startAttempts = 50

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

// AddUser executes UserAdd. Until the upgrade from 0.8.0 is finished, a deleted user remains a member, and its return
// may need a start.
func (s *Service) AddUser(ctx context.Context, r *pb.AuthUserAddRequest) error {
	_, err := s.deps.Change(ctx, &pontoonpb.AuthCommand{Method: "UserAdd"}, r)
	if !errors.Is(err, tenancy.ErrStaleStart) {
		return err
	}
	return s.withStart(ctx, &pontoonpb.AuthCommand{Method: "UserAdd"}, r, func(c *auth.Copy) (*pontoonpb.TenantStart, error) {
		for _, t := range c.Tenants() {
			if slices.Contains(t.Members, r.Name) {
				return s.returningStart(ctx, c, t.Prefix)
			}
		}
		return nil, nil
	})
}

// chooser returns the start for a command, given the current users and tenants.
type chooser func(*auth.Copy) (*pontoonpb.TenantStart, error)

// withStart executes a command with the start that choose returns, and retries if that has become stale.
func (s *Service) withStart(ctx context.Context, command *pontoonpb.AuthCommand, req proto.Message, choose chooser) error {
	return retryStale(func() error { return s.tryWithStart(ctx, command, req, choose) })
}

// tryWithStart is one attempt of withStart.
func (s *Service) tryWithStart(ctx context.Context, command *pontoonpb.AuthCommand, req proto.Message, choose chooser) error {
	c, err := s.deps.Users(ctx)
	if err != nil {
		return err
	}
	attempt := proto.CloneOf(command)
	if attempt.Start, err = choose(c); err != nil {
		return err
	}
	_, err = s.deps.Change(ctx, attempt, req)
	return err
}

// retryStale repeats an attempt while its start is overtaken.
func retryStale(attempt func() error) error {
	for range startAttempts {
		err := attempt()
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

// returningStart is newStart for a deleted member that is added again by the rules of 0.8.0. Either its credentials are being
// replaced, and its watches should resume, or its keys were deleted and its name is being reused. A key that still exists
// shows that the prefix has not been emptied since its creation, so that part of the history stays visible.
func (s *Service) returningStart(ctx context.Context, c *auth.Copy, prefix []byte) (*pontoonpb.TenantStart, error) {
	start, err := s.newStart(ctx, c, prefix)
	if err != nil {
		return nil, err
	}
	page, err := s.deps.KV.Range(ctx, &pb.RangeRequest{
		Key: prefix, RangeEnd: tenancy.End(prefix), Revision: start.Revision, Limit: keysPerStep, KeysOnly: true,
	})
	for _, kv := range page.GetKvs() {
		start.Revision = min(start.Revision, kv.CreateRevision)
	}
	return start, err
}

func (s *Service) countKeys(ctx context.Context, prefix []byte, revision int64) (int64, error) {
	resp, err := s.deps.KV.Range(ctx, &pb.RangeRequest{Key: prefix, RangeEnd: tenancy.End(prefix), Revision: revision, CountOnly: true})
	return resp.GetCount(), s.nameRanges(ctx, ids.UserPrefixSpan(prefix), err)
}

// usersOf returns the members of a tenant that exist.
func usersOf(c *auth.Copy, t *pontoonpb.AuthTenant) []string {
	return slices.DeleteFunc(slices.Clone(t.GetMembers()), func(name string) bool { return c.User(name) == nil })
}
