package saved

import (
	"slices"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/authpb"
	"google.golang.org/protobuf/proto"
)

func login(name, password string, roles ...string) etcdfile.Record {
	value, _ := proto.Marshal(&authpb.User{Name: []byte(name), Password: []byte(password), Roles: roles})
	return etcdfile.Record{Key: []byte(name), Value: value}
}

func addTenant(a *etcdfile.Auth, name string, created int64, member etcdfile.Record, role string) {
	prefix := []byte("/" + string(member.Key) + "/")
	a.Tenants = append(a.Tenants, &pontoonpb.AuthTenant{Name: name, Prefix: prefix, Created: created})
	a.Namespaced = append(a.Namespaced, etcdfile.NamespacedUser{User: member, Namespace: prefix})
	if !slices.ContainsFunc(a.Roles, func(r etcdfile.Record) bool { return string(r.Key) == role }) {
		a.Roles = append(a.Roles, etcdfile.Record{Key: []byte(role), Value: prefix})
	}
}

func TestDifferences(t *testing.T) {
	base := func() etcdfile.Auth {
		a := etcdfile.Auth{Enabled: true, Users: []etcdfile.Record{login("app", "1", "wide")}, Roles: []etcdfile.Record{{Key: []byte("wide")}}}
		addTenant(&a, "blue", 5, login("blue", "1", "blue"), "blue")
		return a
	}
	for name, tc := range map[string]struct {
		change func(a *etcdfile.Auth)
		want   string
	}{
		"changed back": {func(a *etcdfile.Auth) { a.Revision += 2 }, ""},
		"disabled":     {func(a *etcdfile.Auth) { a.Enabled = false }, "auth was disabled"},
		"password":     {func(a *etcdfile.Auth) { a.Users[0] = login("app", "2", "wide") }, `user "app" has another password`},
		"revoked":      {func(a *etcdfile.Auth) { a.Users[0] = login("app", "1") }, `user "app" has other roles`},
		"deleted":      {func(a *etcdfile.Auth) { a.Users = nil }, `user "app" was deleted`},
		"permission":   {func(a *etcdfile.Auth) { a.Roles[0].Value = []byte("x") }, `role "wide" has other permissions`},
		"a tenant's password": {
			func(a *etcdfile.Auth) { a.Namespaced[0].User = login("blue", "2", "blue") }, `user "blue" has another password`,
		},
		"new tenant":         {func(a *etcdfile.Auth) { addTenant(a, "red", 9, login("red", "1", "red"), "red") }, ""},
		"new unnamed tenant": {func(a *etcdfile.Auth) { addTenant(a, "", 9, login("u", "1", "own"), "own") }, ""},
		"deleted tenant":     {func(a *etcdfile.Auth) { a.Tenants, a.Namespaced, a.Roles = nil, nil, a.Roles[:1] }, ""},
		"deleting tenant":    {func(a *etcdfile.Auth) { a.Tenants[0].Deleting, a.Namespaced = true, nil }, ""},
		"successor": {
			func(a *etcdfile.Auth) { a.Tenants[0].Created, a.Namespaced[0].User = 9, login("blue", "2", "blue") }, "",
		},
		"confined user": {
			func(a *etcdfile.Auth) { addTenant(a, "", 9, a.Users[0], "wide"); a.Users = nil }, `user "app" has another namespace`,
		},
		"role shared with a new tenant": {
			func(a *etcdfile.Auth) {
				addTenant(a, "", 9, login("u", "1", "wide"), "wide")
				a.Roles[0].Value = []byte("x")
			},
			`role "wide" has other permissions`,
		},
	} {
		after := base()
		tc.change(&after)
		if got := strings.Join(Differences(base(), after), "; "); got != tc.want {
			t.Errorf("%s: got %q, want %q", name, got, tc.want)
		}
		if back := Differences(after, base()); (len(back) == 0) != (tc.want == "") {
			t.Errorf("%s, reversed: got %q", name, back)
		}
	}
}
