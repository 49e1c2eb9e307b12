package backupcmd

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/backup/etcdfile/saved"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/bulk"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/internal/tenancy/binding"
	"github.com/pontoon-kv/pontoon/internal/tenancy/lookup"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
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
func (o *restoreOptions) exportPoint(cmd *cobra.Command, a *archive.Archive) (*archive.Point, error) {
	ctx := cmd.Context()
	if o.tenant == "" {
		p, err := o.point(cmd, a, o.scope.Span())
		if err != nil || o.scope.Prefix == "" {
			return p, err
		}
		return p, o.checkExportedPrefix(cmd, a, p)
	}
	latest, err := latestTenants(ctx, a)
	if err != nil {
		return nil, fmt.Errorf("failed to look up the tenant in the last backup: %w; pass its prefix as --namespace, with --force", err)
	}
	t := tenancy.Find(latest, o.tenant)
	span := ids.UserSpace
	if t != nil {
		span = backup.Scope{Prefix: string(t.Prefix)}.Span()
	}
	p, err := o.point(cmd, a, span)
	if err != nil {
		return nil, err
	}
	then, err := tenantsAt(ctx, a, p)
	switch t = cmp.Or(t, tenancy.Find(then, o.tenant)); {
	case err != nil:
		return nil, err
	case t == nil:
		return nil, fmt.Errorf("the backups have no tenant %q at revision %d: check the name, or choose another point in time", o.tenant, p.Revision)
	case predates(p, then, t):
		return nil, fmt.Errorf("revision %d predates tenant %s, which starts at %d: choose a later point in time, or export "+
			"the earlier keys with --namespace %q --force", p.Revision, tenancy.Label(t), t.Start, t.Prefix)
	}
	o.scope = backup.Scope{Prefix: string(t.Prefix), Namespace: true}
	return p, nil
}

// checkExportedPrefix rejects an export by prefix whose keys may belong to a predecessor of the prefix's last tenant.
func (o *restoreOptions) checkExportedPrefix(cmd *cobra.Command, a *archive.Archive, p *archive.Point) error {
	overlaps := func(t *pontoonpb.AuthTenant) bool { return tenancy.Overlap(t.Prefix, []byte(o.scope.Prefix)) }
	latest, latestErr := latestTenants(cmd.Context(), a)
	cli.WarnOfTenantName(cmd.ErrOrStderr(), latest, o.scope.Prefix, "--tenant")
	if o.force {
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
	return nil
}

func errPredates(p *archive.Point, t *pontoonpb.AuthTenant) error {
	return fmt.Errorf("revision %d of these backups predates tenant %s, so its keys may be another tenant's: "+
		"choose a later point in time or another prefix, or pass --force", p.Revision, tenancy.Label(t))
}

// tenantChanges is what a restore in place does to one tenant.
type tenantChanges struct {
	tenant          *pontoonpb.AuthTenant
	key             []byte // the first that differs
	puts, deletions int
	predates        bool // the keys may be a predecessor's
}

// checkTenants returns the tenants that a restore in place changes, and a client that writes to no others. Without --force, it
// rejects an ambiguous prefix, and keys that may belong to a tenant's predecessor.
func (o *restoreOptions) checkTenants(
	ctx context.Context, c *cli.Conn, a *archive.Archive, p *archive.Point, changes *bulk.Changes,
) (changed []tenantChanges, _ *boundKV, _ error) {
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
	if err := lookup.CheckPrefix(slices.Concat(now, then), o.scope.Prefix); err != nil && !o.force && o.tenant == "" {
		return nil, nil, err
	}
	slices.SortFunc(now, func(x, y *pontoonpb.AuthTenant) int { return bytes.Compare(x.Prefix, y.Prefix) })
	counts, outside, err := countByTenant(changes, now, o.deletions)
	if err != nil {
		return nil, nil, err
	}
	kv := &boundKV{KVClient: c.KV, other: binding.Nobody}
	if denied && o.force {
		kv.other = binding.Anyone // this user cannot identify the tenants that are newer than the last backup
	} else if denied && outside != nil && errors.Is(probe(ctx, c.KV, nil, binding.Nobody, outside), errTenantsChanged) {
		return nil, nil, errTenantsChanged
	}
	for i, t := range now {
		n := counts[i]
		if n.tenant = t; n.puts+n.deletions == 0 {
			continue
		}
		if denied || t.Deleting {
			switch exists, err := probeTenant(ctx, c.KV, t, n.key); {
			case errors.Is(err, errTenantsChanged) && kv.other == binding.Anyone:
				changed = append(changed, n)
				continue
			case err != nil:
				return nil, nil, err
			case !exists:
				continue
			}
		}
		if n.predates = predates(p, then, t); n.predates && !o.force {
			if thenErr != nil {
				return nil, nil, fmt.Errorf("failed to check that the keys belong to tenant %s: %w; --force skips the check", tenancy.Label(t), thenErr)
			}
			return nil, nil, errPredates(p, t)
		}
		changed, kv.tenants = append(changed, n), append(kv.tenants, t)
	}
	return changed, kv, nil
}

// boundKV sends transactions that fail unless their keys still belong to the given tenants.
type boundKV struct {
	pb.KVClient
	tenants []*pontoonpb.AuthTenant // sorted by prefix
	other   binding.Owner           // of the remaining keys
}

// Txn implements pb.KVClient.
func (kv *boundKV) Txn(ctx context.Context, txn *pb.TxnRequest, opts ...grpc.CallOption) (*pb.TxnResponse, error) {
	resp, err := kv.KVClient.Txn(binding.Bind(ctx, txn, kv.tenants, kv.other), txn, opts...)
	if errors.Is(err, binding.ErrChanged) {
		return nil, errTenantsChanged
	}
	return resp, err
}

var errTenantsChanged = errors.New("a tenant of these keys was created, deleted or replaced since the preview or the last backup: " +
	"check pontoon tenant list, and run the command again with the root role or after a new backup")

// probeTenant reports whether a key still belongs to t, rather than to no tenant. It fails if neither is true.
func probeTenant(ctx context.Context, kv pb.KVClient, t *pontoonpb.AuthTenant, key []byte) (exists bool, _ error) {
	if err := probe(ctx, kv, []*pontoonpb.AuthTenant{t}, binding.Nobody, key); !errors.Is(err, errTenantsChanged) {
		return true, err
	}
	return false, probe(ctx, kv, nil, binding.Nobody, key)
}

// probe returns errTenantsChanged unless a key has the expected owner.
func probe(ctx context.Context, kv pb.KVClient, tenants []*pontoonpb.AuthTenant, other binding.Owner, key []byte) error {
	_, err := (&boundKV{kv, tenants, other}).Txn(ctx, &pb.TxnRequest{Compare: []*pb.Compare{{Key: key}}})
	if errors.Is(err, rpctypes.ErrGRPCRequestTooManyRequests) {
		return nil // each write is checked anyway
	}
	return err
}

// countByTenant counts the changes of each tenant, and returns the first key that changes outside them. The tenants must
// be sorted by prefix.
func countByTenant(changes *bulk.Changes, tenants []*pontoonpb.AuthTenant, deletions bool) (_ []tenantChanges, outside []byte, _ error) {
	counts, i := make([]tenantChanges, len(tenants)), 0
	err := changes.Each(func(key []byte, deletion bool) {
		for i+1 < len(tenants) && bytes.Compare(tenants[i+1].Prefix, key) <= 0 {
			i++
		}
		switch {
		case deletion && !deletions:
			return
		case len(tenants) == 0 || !bytes.HasPrefix(key, tenants[i].Prefix):
			if outside == nil {
				outside = bytes.Clone(key)
			}
			return
		case deletion:
			counts[i].deletions++
		default:
			counts[i].puts++
		}
		if counts[i].key == nil {
			counts[i].key = bytes.Clone(key)
		}
	})
	return counts, outside, err
}

// tenantsText is the part of a preview that concerns tenants.
func tenantsText(changed []tenantChanges) string {
	var b strings.Builder
	for _, t := range changed {
		fmt.Fprintf(&b, "Tenant %s: %s to write, %d to delete\n", tenancy.Label(t.tenant), humanize.Count(t.puts, "key"), t.deletions)
		if t.predates {
			fmt.Fprintf(&b, "warning: these keys predate tenant %s, and may be a predecessor's\n", tenancy.Label(t.tenant))
		}
	}
	return b.String()
}
