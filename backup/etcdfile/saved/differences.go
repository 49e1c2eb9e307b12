package saved

import (
	"bytes"
	"fmt"
	"maps"
	"slices"

	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/authpb"
	"google.golang.org/protobuf/proto"
)

// Differences describes how users and roles have changed from one backup to a later one. It leaves out the tenants that
// only one of them has, with their users and roles: tenants record when they were created, so Between need not guess.
func Differences(before, after etcdfile.Auth) (changes []string) {
	switch {
	case !before.Enabled && after.Enabled:
		changes = append(changes, "auth was enabled")
	case before.Enabled && !after.Enabled:
		changes = append(changes, "auth was disabled")
	}
	earlier, later := indexOf(before, after), indexOf(after, before)
	changes = append(changes, compare("user", earlier.users, later.users, userChange)...)
	return append(changes, compare("role", earlier.roles, later.roles, roleChange)...)
}

// entry is a user or a role. The zero value is one that does not exist.
type entry struct {
	value, namespace []byte
	// compared is false if it belongs only to tenants that the other backup lacks.
	compared bool
}

// index has the users and roles of a backup, by name.
type index struct{ users, roles map[string]entry }

func indexOf(a, other etcdfile.Auth) index {
	shared := map[string]int64{} // the creation of the other backup's tenants, by prefix
	for _, t := range Tenants(other) {
		if !t.Deleting {
			shared[string(t.Prefix)] = t.Created
		}
	}
	isShared := func(t *pontoonpb.AuthTenant) bool {
		created, ok := shared[string(t.Prefix)]
		return ok && created == t.Created && !t.Deleting
	}
	exemptPrefixes, exemptRoles := map[string]bool{}, map[string]bool{}
	for _, t := range Tenants(a) {
		if !isShared(t) {
			exemptPrefixes[string(t.Prefix)] = true
			exemptRoles[t.Name] = true
		}
	}
	x := index{users: map[string]entry{}, roles: map[string]entry{}}
	for _, u := range a.Users {
		x.users[string(u.Key)] = entry{value: u.Value, compared: true}
	}
	for _, u := range a.Namespaced {
		exempt := exemptPrefixes[string(u.Namespace)]
		x.users[string(u.User.Key)] = entry{value: u.User.Value, namespace: u.Namespace, compared: !exempt}
		if exempt {
			markRoles(exemptRoles, u.User, true)
		}
	}
	for _, u := range x.users {
		if u.compared {
			markRoles(exemptRoles, etcdfile.Record{Value: u.value}, false)
		}
	}
	for _, r := range a.Roles {
		x.roles[string(r.Key)] = entry{value: r.Value, compared: !exemptRoles[string(r.Key)]}
	}
	return x
}

// compare describes the differences of the users or the roles. change names one of an entry that both have, or is empty.
func compare(kind string, before, after map[string]entry, change func(before, after entry) string) (changes []string) {
	all := maps.Clone(before)
	maps.Copy(all, after)
	for _, name := range slices.Sorted(maps.Keys(all)) {
		old, existed := before[name]
		now, exists := after[name]
		text := ""
		switch {
		case !old.compared && !now.compared:
		case !existed:
			text = "was added"
		case !exists:
			text = "was deleted"
		default:
			text = change(old, now)
		}
		if text != "" {
			changes = append(changes, fmt.Sprintf("%s %q %s", kind, name, text))
		}
	}
	return changes
}

func userChange(before, after entry) string {
	if !bytes.Equal(before.namespace, after.namespace) {
		return "has another namespace"
	}
	if bytes.Equal(before.value, after.value) {
		return ""
	}
	var old, now authpb.User
	_ = proto.Unmarshal(before.value, &old) // a restore reports a corrupt user
	_ = proto.Unmarshal(after.value, &now)
	switch {
	case slices.Equal(old.Roles, now.Roles):
		return "has another password"
	case bytes.Equal(old.Password, now.Password):
		return "has other roles"
	}
	return "has another password and other roles"
}

func roleChange(before, after entry) string {
	if bytes.Equal(before.value, after.value) {
		return ""
	}
	return "has other permissions"
}
