package catalog

import (
	"slices"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

// Auth returns users and roles. Only Apply changes them.
func (k *Catalog) Auth() *auth.State { return k.auth }

// changeAuth changes users and roles, provided that all nodes support them. Otherwise a node of an earlier release
// would keep serving clients without checking their permissions.
func (k *Catalog) changeAuth(c *pontoonpb.AuthCommand) (Result, []Record) {
	if err := k.needs(FeatureAuth); err != nil {
		return Result{Err: err}, nil
	}
	if !k.Has(FeatureViewer) && k.auth.GrantsBuiltIn(c, auth.ViewerRole) {
		return Result{Err: Unready(FeatureViewer)}, nil
	}
	if !k.Has(FeatureOperator) && k.auth.GrantsBuiltIn(c, auth.OperatorRole) {
		return Result{Err: Unready(FeatureOperator)}, nil
	}
	if !k.Has(FeatureNamespaces) && changesNamespace(c) {
		return Result{Err: Unready(FeatureNamespaces)}, nil
	}
	if !k.Has(FeatureTenants) && changesTenant(c) {
		return Result{Err: Unready(FeatureTenants)}, nil
	}
	if k.Has(FeatureTenants) && lacksStart(c) {
		return Result{Err: tenancy.ErrStaleStart}, nil
	}
	if !k.Has(FeatureRetiredNames) && forgetsTenant(c) {
		return Result{Err: Unready(FeatureRetiredNames)}, nil
	}
	if !k.Has(FeatureClosedTenants) && c.GetMethod() == "TenantReserve" {
		return Result{Err: Unready(FeatureClosedTenants)}, nil
	}
	r, changed := k.auth.ApplyAs(k.authRelease(), c)
	records := make([]Record, 0, len(changed))
	for _, m := range changed {
		records = append(records, authRecord(m))
	}
	if len(changed) > 0 {
		records = slices.Concat(records, k.dropFloors(), k.putSettings(c.GetSettings()))
	}
	return Result{Err: r.Err, AuthResponse: r.Response, AuthFence: r.Fence, AuthVersion: r.Version}, records
}

// authRelease returns the newest release whose rules for tenants all replicas follow.
func (k *Catalog) authRelease() auth.Release {
	switch {
	case k.Has(FeatureRetiredNames):
		return auth.CurrentRelease
	case k.Has(FeatureDeletedTenants):
		return auth.Release08
	}
	return auth.Release06
}

// lacksStart reports whether a command would set a namespace without a tenant.
func lacksStart(c *pontoonpb.AuthCommand) bool {
	var r pontoonpb.NamespaceSetRequest
	return c.GetMethod() == "NamespaceSet" && c.GetStart() == nil && proto.Unmarshal(c.GetRequest(), &r) == nil && !r.Preview
}

func authRecord(m auth.Record) Record { return record(kindAuth, m.Key, m.Value) }
