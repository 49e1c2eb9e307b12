// Package lookup tells a client which tenants a flag or a prefix refers to.
package lookup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode"

	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// One returns the tenant that --tenant names.
func One(ctx context.Context, conn grpc.ClientConnInterface, name string) (*pontoonpb.TenantStatus, error) {
	resp, err := pontoonpb.NewTenantsClient(conn).TenantList(ctx, &pontoonpb.TenantListRequest{Tenant: name})
	switch {
	case err != nil:
		return nil, err
	case name == "" || len(resp.Tenants) != 1:
		return nil, errors.New("invalid --tenant: expected a name from `pontoon tenant list`")
	case resp.Tenants[0].Tenant.GetDeleting():
		return nil, tenancy.ErrGone
	}
	return resp.Tenants[0], nil
}

// Statuses returns a cluster's tenants, by prefix. There are none in etcd, or before the upgrade from 0.5.0 is finished.
func Statuses(ctx context.Context, conn grpc.ClientConnInterface) ([]*pontoonpb.TenantStatus, error) {
	resp, err := pontoonpb.NewTenantsClient(conn).TenantList(ctx, &pontoonpb.TenantListRequest{})
	if code := status.Code(err); code == codes.Unimplemented || code == codes.FailedPrecondition {
		return nil, nil
	}
	return resp.GetTenants(), err
}

// Records is like Statuses, but returns only the records.
func Records(ctx context.Context, conn grpc.ClientConnInterface) (all []*pontoonpb.AuthTenant, _ error) {
	statuses, err := Statuses(ctx, conn)
	for _, s := range statuses {
		all = append(all, s.Tenant)
	}
	return all, err
}

// All is like Records, but returns the namespaces of 0.5.0 as unnamed tenants.
func All(ctx context.Context, conn grpc.ClientConnInterface) ([]*pontoonpb.AuthTenant, error) {
	all, err := Records(ctx, conn)
	if err != nil || len(all) > 0 {
		return all, err
	}
	resp, err := pontoonpb.NewNamespacesClient(conn).NamespaceList(ctx, &pontoonpb.NamespaceListRequest{})
	if status.Code(err) == codes.Unimplemented {
		return nil, nil
	}
	for _, n := range resp.GetNamespaces() {
		if Containing(all, string(n.Prefix)) == nil {
			all = append(all, &pontoonpb.AuthTenant{Prefix: n.Prefix})
		}
	}
	return all, err
}

// Containing returns the tenant that has all keys with a prefix, or nil.
func Containing(tenants []*pontoonpb.AuthTenant, prefix string) *pontoonpb.AuthTenant {
	for _, t := range tenants {
		if strings.HasPrefix(prefix, string(t.Prefix)) {
			return t
		}
	}
	return nil
}

// OfKey returns the tenant of a key, or nil. The tenants must be sorted by prefix.
func OfKey(tenants []*pontoonpb.AuthTenant, key []byte) *pontoonpb.AuthTenant {
	i, ok := slices.BinarySearchFunc(tenants, key, func(t *pontoonpb.AuthTenant, key []byte) int {
		return bytes.Compare(t.Prefix, key[:min(len(key), len(t.Prefix))])
	})
	if !ok {
		return nil
	}
	return tenants[i]
}

// CheckPrefix rejects a prefix like /t1 that was probably meant for the tenant /t1/, but also covers /t10/.
func CheckPrefix(tenants []*pontoonpb.AuthTenant, prefix string) error {
	inName := func(r rune) bool { return unicode.IsLetter(r) || unicode.IsDigit(r) }
	for _, meant := range tenants {
		rest, ok := strings.CutPrefix(string(meant.Prefix), prefix)
		if !ok || prefix == "" || strings.ContainsFunc(rest, inName) {
			continue
		}
		for _, other := range tenants {
			if strings.HasPrefix(string(other.Prefix), prefix) && !tenancy.Overlap(meant.Prefix, other.Prefix) {
				return fmt.Errorf("ambiguous prefix %q: it covers both tenant %s and tenant %s; use %q, or pass --force",
					prefix, tenancy.Label(meant), tenancy.Label(other), meant.Prefix)
			}
		}
	}
	return nil
}

// Labels returns the sorted labels of tenants.
func Labels(tenants []*pontoonpb.AuthTenant) (labels []string) {
	for _, t := range tenants {
		labels = append(labels, tenancy.Label(t))
	}
	slices.Sort(labels)
	return labels
}
