package saved

import (
	"maps"
	"slices"

	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// retiredWith returns the records that the deletion of a tenant would leave.
func retiredWith(t *pontoonpb.AuthTenant) []*pontoonpb.AuthRetired {
	return append(retiredMembers(t), tenancy.RetirePrefix(t))
}

// retiredMembers returns the records that reserve the names of tenants' members.
func retiredMembers(tenants ...*pontoonpb.AuthTenant) (records []*pontoonpb.AuthRetired) {
	for _, t := range tenants {
		for _, name := range t.Members {
			records = append(records, tenancy.RetireName(name, t.Prefix))
		}
	}
	return records
}

// settleRetired sorts the retired records, and keeps the last one of each name or prefix. It drops those that a tenant or
// its users have.
func settleRetired(a etcdfile.Auth) etcdfile.Auth {
	byKey := map[string]*pontoonpb.AuthRetired{}
	for _, r := range a.Retired {
		byKey[tenancy.RetiredKey(r)] = r
	}
	for _, t := range a.Tenants {
		delete(byKey, tenancy.RetiredKey(tenancy.RetirePrefix(t)))
	}
	for _, u := range a.Namespaced {
		delete(byKey, tenancy.RetiredKey(tenancy.RetireName(string(u.User.Key), nil)))
	}
	a.Retired = nil
	for _, key := range slices.Sorted(maps.Keys(byKey)) {
		a.Retired = append(a.Retired, byKey[key])
	}
	return a
}
