package backupcmd

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/backup/etcdfile/saved"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/bulk"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/internal/tenancy/binding"
	"github.com/pontoon-kv/pontoon/internal/tenancy/lookup"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// latestTenants returns the tenants of the last backup.
func latestTenants(ctx context.Context, a *archive.Archive) ([]*pontoonpb.AuthTenant, error) {
	users, err := a.Auth(ctx, math.MaxInt64-1)
	return saved.Tenants(users), err
}

// tenantsAt returns the tenants at a point.
func tenantsAt(ctx context.Context, a *archive.Archive, p *archive.Point) ([]*pontoonpb.AuthTenant, error) {
	users, err := a.AuthAt(ctx, p)
	return saved.Tenants(users), err
}

// predates reports whether the keys at a point are older than a tenant, or from another cluster's tenant. then are the
// tenants at the point.
func predates(p *archive.Point, then []*pontoonpb.AuthTenant, t *pontoonpb.AuthTenant) bool {
	return int64(p.Revision) < t.Start || t.Created > 0 && !tenancy.Same(t, lookup.Containing(then, string(t.Prefix)))
}

// exportPoint finds the point of a snapshot file, and looks up --tenant. A name means the tenant that has it in the last
// backup or, if it was deleted by then, at the point.
func (o *Origin) exportPoint(cmd *cobra.Command, a *archive.Archive) (*archive.Point, error) {
	ctx := cmd.Context()
	if o.Tenant == "" {
		p, err := o.findPoint(cmd, o.scope.Span())
		if err != nil || o.scope.Prefix == "" {
			return p, err
		}
		return p, o.checkExportedPrefix(cmd, a, p)
	}
	latest, err := latestTenants(ctx, a)
	if err != nil {
		return nil, fmt.Errorf("failed to look up the tenant in the last backup: %w; pass its prefix as --namespace, with --force", err)
	}
	t := tenancy.Find(latest, o.Tenant)
	span := ids.UserSpace
	if t != nil {
		span = backup.Scope{Prefix: string(t.Prefix)}.Span()
	}
	p, err := o.findPoint(cmd, span)
	if err != nil {
		return nil, err
	}
	then, err := tenantsAt(ctx, a, p)
	switch t = cmp.Or(t, tenancy.Find(then, o.Tenant)); {
	case err != nil:
		return nil, err
	case t == nil:
		return nil, fmt.Errorf("the backups have no tenant %q at revision %d: check the name, or choose another point in time", o.Tenant, p.Revision)
	case predates(p, then, t):
		return nil, fmt.Errorf("revision %d predates tenant %s, which starts at %d: choose a later point in time; if the same "+
			"customer has returned, export its earlier keys with --namespace %q --force", p.Revision, tenancy.Label(t), t.Start, t.Prefix)
	}
	o.scope = backup.Scope{Prefix: string(t.Prefix), Namespace: true}
	return p, nil
}

// checkExportedPrefix rejects an export by prefix whose keys may belong to a tenant's neighbor or predecessor.
func (o *Origin) checkExportedPrefix(cmd *cobra.Command, a *archive.Archive, p *archive.Point) error {
	overlaps := func(t *pontoonpb.AuthTenant) bool { return tenancy.Overlap(t.Prefix, []byte(o.scope.Prefix)) }
	latest, latestErr := latestTenants(cmd.Context(), a)
	cli.WarnOfTenantName(cmd.ErrOrStderr(), latest, o.scope.Prefix, "--tenant")
	if o.Force {
		return nil
	}
	then, err := tenantsAt(cmd.Context(), a, p)
	if err != nil {
		return err
	}
	if latestErr != nil && slices.ContainsFunc(then, overlaps) { // other keys must not depend on a later backup
		return fmt.Errorf("failed to check in the last backup that the prefix still has this tenant: %w; --force skips the check", latestErr)
	}
	for _, t := range latest {
		if overlaps(t) && predates(p, then, t) {
			return errPredates(p, t)
		}
	}
	return lookup.CheckPrefix(slices.Concat(latest, then), o.scope.Prefix)
}

func errPredates(p *archive.Point, t *pontoonpb.AuthTenant) error {
	return fmt.Errorf("revision %d of these backups predates tenant %s, so its keys may be another tenant's: "+
		"choose a later point in time or another prefix, or pass --force if they are the same customer's", p.Revision, tenancy.Label(t))
}

// checkTenants returns the tenants that a restore in place changes, and a client that writes to no others. Without --force, it
// rejects an ambiguous prefix, and keys that may belong to a tenant's predecessor.
func (o *Origin) checkTenants(
	ctx context.Context, c *cli.Conn, a *archive.Archive, p *archive.Point, changes *bulk.Changes,
) (changed []bulk.TenantChanges, _ *bulk.BoundKV, _ error) {
	then, thenErr := tenantsAt(ctx, a, p) // only tenants need the users file to be intact
	now, err := lookup.All(ctx, c.GRPC)
	denied := status.Code(err) == codes.PermissionDenied
	if denied { // a restore requires only access to its keys
		if now, err = latestTenants(ctx, a); err != nil {
			now = then
		}
	} else if err != nil {
		return nil, nil, err
	}
	if err := lookup.CheckPrefix(slices.Concat(now, then), o.scope.Prefix); err != nil && !o.Force && o.Tenant == "" {
		return nil, nil, err
	}
	slices.SortFunc(now, func(x, y *pontoonpb.AuthTenant) int { return bytes.Compare(x.Prefix, y.Prefix) })
	counts, outside, err := changes.ByTenant(now)
	if err != nil {
		return nil, nil, err
	}
	kv := &bulk.BoundKV{KVClient: c.KV, Other: binding.Nobody, Base: changes.Base()}
	if denied && o.Force {
		kv.Other = binding.Anyone // this user cannot identify the tenants that are newer than the last backup
	} else if denied && outside != nil && errors.Is(probe(ctx, c.KV, nil, binding.Nobody, outside), binding.ErrChanged) {
		return nil, nil, binding.ErrChanged
	}
	for _, n := range counts {
		t := n.Tenant
		if denied || t.Deleting {
			switch exists, err := probeTenant(ctx, c.KV, t, n.Key); {
			case errors.Is(err, binding.ErrChanged) && kv.Other == binding.Anyone:
				changed = append(changed, n)
				continue
			case err != nil:
				return nil, nil, err
			case !exists:
				continue
			}
		}
		if n.Predates = predates(p, then, t); n.Predates && !o.Force {
			if thenErr != nil {
				return nil, nil, fmt.Errorf("failed to check that the keys belong to tenant %s: %w; --force skips the check", tenancy.Label(t), thenErr)
			}
			return nil, nil, errPredates(p, t)
		}
		changed, kv.Tenants = append(changed, n), append(kv.Tenants, t)
	}
	return changed, kv, nil
}

// probeTenant reports whether a key still belongs to t, rather than to no tenant. It fails if neither is true.
func probeTenant(ctx context.Context, kv pb.KVClient, t *pontoonpb.AuthTenant, key []byte) (exists bool, _ error) {
	if err := probe(ctx, kv, []*pontoonpb.AuthTenant{t}, binding.Nobody, key); !errors.Is(err, binding.ErrChanged) {
		return true, err
	}
	return false, probe(ctx, kv, nil, binding.Nobody, key)
}

// probe returns binding.ErrChanged unless a key has the expected owner.
func probe(ctx context.Context, kv pb.KVClient, tenants []*pontoonpb.AuthTenant, other binding.Owner, key []byte) error {
	bound := &bulk.BoundKV{KVClient: kv, Tenants: tenants, Other: other}
	return bound.Probe(ctx, key)
}
