// Package saved matches the tenants of a snapshot or backup to the revision of its keys. Users have no revisions, so they are
// from an earlier or later moment, when a prefix may have belonged to another tenant.
package saved

import (
	"bytes"
	"slices"

	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/authpb"
	"google.golang.org/protobuf/proto"
)

// Tenants returns all tenants. The namespaces of 0.5.0 become unnamed ones.
func Tenants(a etcdfile.Auth) (all []*pontoonpb.AuthTenant) {
	if len(a.Tenants) > 0 {
		return a.Tenants
	}
	byPrefix := map[string]*pontoonpb.AuthTenant{}
	for _, prefix := range a.Namespaces() {
		byPrefix[prefix] = &pontoonpb.AuthTenant{Prefix: []byte(prefix)}
		all = append(all, byPrefix[prefix])
	}
	for _, u := range a.Namespaced { // sorted by name
		t := byPrefix[string(u.Namespace)]
		t.Members = append(t.Members, string(u.User.Key))
	}
	return all
}

// At omits the tenants that were created after a revision, because the keys at that revision may be a predecessor's. A tenant
// whose start was raised later keeps its keys, without their history.
func At(a etcdfile.Auth, at ids.Revision) etcdfile.Auth {
	a = omit(a, func(t *pontoonpb.AuthTenant) bool { return t.Created > int64(at) })
	for i, t := range a.Tenants {
		if t.Start > int64(at) {
			a.Tenants[i] = proto.CloneOf(t)
			a.Tenants[i].Start, a.Tenants[i].StartsEmpty = int64(at), false
		}
	}
	return a
}

// Between returns the users for a revision between two backups. They are the earlier backup's, apart from the tenants that
// had been created, or had started again, by then according to the later one.
func Between(before, after etcdfile.Auth, at ids.Revision) etcdfile.Auth {
	if len(before.Tenants)+len(after.Tenants) == 0 {
		before.Retired = slices.Concat(after.Retired, before.Retired)
		return settleRetired(before)
	}
	before.Tenants = Tenants(before)
	lasting := Tenants(after)
	before, after = At(before, at), At(after, at)
	started := slices.DeleteFunc(slices.Clone(after.Tenants), func(t *pontoonpb.AuthTenant) bool {
		known := slices.ContainsFunc(before.Tenants, func(old *pontoonpb.AuthTenant) bool { return tenancy.Same(old, t) })
		startsLater := !hasStart(lasting, t)
		return t.Start == 0 || known && (hasStart(before.Tenants, t) || startsLater || t.Deleting)
	})
	if len(started) > 0 && !before.Enabled {
		return after // tenants require auth, so it was enabled by then
	}
	a := omit(before, func(old *pontoonpb.AuthTenant) bool {
		return slices.ContainsFunc(started, func(t *pontoonpb.AuthTenant) bool {
			return tenancy.Overlap(old.Prefix, t.Prefix) || t.Name != "" && t.Name == old.Name
		})
	})
	for i, t := range a.Tenants {
		if a.Tenants[i] = proto.CloneOf(t); !hasStart(lasting, t) {
			// It may have started again by then, or had a successor of the same name that neither backup knows.
			a.Tenants[i].Start, a.Tenants[i].StartsEmpty = int64(at), false
		}
	}
	if len(started) > 0 && after.DeletedNames != nil { // they may have reused names
		a.DeletedNames = after.DeletedNames
	}
	// Users that were added or deleted after the earlier backup have credentials too.
	a.Retired = slices.Concat(retiredMembers(lasting...), after.Retired, a.Retired)
	return settleRetired(add(a, after, started))
}

func hasStart(tenants []*pontoonpb.AuthTenant, t *pontoonpb.AuthTenant) bool {
	return slices.ContainsFunc(tenants, func(other *pontoonpb.AuthTenant) bool { return other.Start == t.Start && tenancy.Same(other, t) })
}

// omit removes tenants with their users, and with their roles unless other users have them. It retires their names and
// prefixes, because their credentials exist all the same. The result has new slices.
func omit(a etcdfile.Auth, match func(*pontoonpb.AuthTenant) bool) etcdfile.Auth {
	prefixes, roles := map[string]bool{}, map[string]bool{}
	a.Retired = slices.Clone(a.Retired)
	for _, t := range a.Tenants {
		if match(t) {
			prefixes[string(t.Prefix)], roles[t.Name] = true, true
			a.Retired = append(a.Retired, retiredWith(t)...)
		}
	}
	a.Tenants = slices.DeleteFunc(slices.Clone(a.Tenants), match)
	a.Namespaced = slices.DeleteFunc(slices.Clone(a.Namespaced), func(u etcdfile.NamespacedUser) bool { return prefixes[string(u.Namespace)] })
	a.Users = slices.Clone(a.Users)
	for _, u := range a.Users {
		markRoles(roles, u, false)
	}
	for _, u := range a.Namespaced {
		markRoles(roles, u.User, false)
	}
	a.Roles = slices.DeleteFunc(slices.Clone(a.Roles), func(r etcdfile.Record) bool { return roles[string(r.Key)] })
	return settleRetired(a)
}

// add copies tenants with their users and missing roles. It takes ownership of a and its records.
func add(a, from etcdfile.Auth, tenants []*pontoonpb.AuthTenant) etcdfile.Auth {
	members, roles := map[string]bool{}, map[string]bool{}
	for _, t := range tenants {
		for _, name := range t.Members {
			members[name] = true
		}
	}
	for _, t := range a.Tenants {
		t.Members = slices.DeleteFunc(t.Members, func(name string) bool { return members[name] })
	}
	a.Tenants = append(a.Tenants, tenants...)
	slices.SortFunc(a.Tenants, func(x, y *pontoonpb.AuthTenant) int { return bytes.Compare(x.Prefix, y.Prefix) })
	a.Users = slices.DeleteFunc(a.Users, func(u etcdfile.Record) bool { return members[string(u.Key)] })
	a.Namespaced = slices.DeleteFunc(a.Namespaced, func(u etcdfile.NamespacedUser) bool { return members[string(u.User.Key)] })
	for _, u := range from.Namespaced {
		if members[string(u.User.Key)] {
			a.Namespaced = append(a.Namespaced, u)
			markRoles(roles, u.User, true)
		}
	}
	for _, r := range a.Roles {
		delete(roles, string(r.Key))
	}
	for _, r := range from.Roles {
		if roles[string(r.Key)] {
			a.Roles = append(a.Roles, r)
		}
	}
	return a
}

func markRoles(roles map[string]bool, user etcdfile.Record, mark bool) {
	var u authpb.User
	_ = proto.Unmarshal(user.Value, &u) // a restore reports a corrupt user
	for _, role := range u.Roles {
		roles[role] = mark
	}
}
