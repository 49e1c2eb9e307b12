package saved

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/authpb"
	"google.golang.org/protobuf/proto"
)

// backupOf parses a list of "NAME PREFIX CREATED START". Each tenant has a role, and a user with the given password.
func backupOf(password, tenants string) (a etcdfile.Auth) {
	for text := range strings.SplitSeq(tenants, ",") {
		t := &pontoonpb.AuthTenant{}
		if _, err := fmt.Sscan(text, &t.Name, &t.Prefix, &t.Created, &t.Start); err != nil {
			continue
		}
		t.Members = []string{t.Name}
		user, _ := proto.Marshal(&authpb.User{Password: []byte(password), Roles: t.Members})
		a.Enabled, a.Tenants = true, append(a.Tenants, t)
		a.Roles = append(a.Roles, etcdfile.Record{Key: []byte(t.Name), Value: []byte(password)})
		a.Namespaced = append(a.Namespaced, etcdfile.NamespacedUser{User: etcdfile.Record{Key: []byte(t.Name), Value: user}, Namespace: t.Prefix})
	}
	return a
}

func describe(a etcdfile.Auth) string {
	var words []string
	for _, t := range a.Tenants {
		words = append(words, fmt.Sprintf("%s@%d", t.Prefix, t.Start))
	}
	for _, u := range a.Namespaced {
		var user authpb.User
		_ = proto.Unmarshal(u.User.Value, &user)
		words = append(words, fmt.Sprintf("user:%s:%s", u.User.Key, user.Password))
	}
	for _, r := range a.Roles {
		words = append(words, fmt.Sprintf("role:%s:%s", r.Key, r.Value))
	}
	return strings.Join(words, " ")
}

func TestBetween(t *testing.T) {
	const at = 50
	for _, c := range []struct{ name, before, after, want string }{
		{"unchanged", "a /a/ 5 5", "a /a/ 5 5", "/a/@5 user:a:old role:a:old"},
		{"recreated earlier", "a /a/ 5 5", "a /a/ 50 50", "/a/@50 user:a:new role:a:new"},
		{"recreated later", "a /a/ 5 5", "a /a/ 51 51", "/a/@50 user:a:old role:a:old"},
		{"deleted", "a /a/ 5 5", "", "/a/@50 user:a:old role:a:old"},
		{"cut", "a /a/ 5 5", "a /a/ 5 40", "/a/@40 user:a:new role:a:new"},
		{"cut later", "a /a/ 5 5", "a /a/ 5 60", "/a/@50 user:a:old role:a:old"},
		{"cut during the earlier backup", "a /a/ 5 60", "a /a/ 5 60", "/a/@50 user:a:old role:a:old"},
		{"replaced, and cut later", "a /a/ 5 5", "b /a/ 40 60", "/a/@50 user:b:new role:b:new"},
		{"created, and cut later", "", "a /a/ 40 60", "/a/@50 user:a:new role:a:new"},
		{"name reused", "a /a/ 5 5", "a /b/ 40 40", "/b/@40 user:a:new role:a:new"},
		{"prefix divided", "a /a/ 5 5", "b /a/b/ 40 40", "/a/b/@40 user:b:new role:b:new"},
		{"created beside", "a /a/ 5 5", "a /a/ 5 5, b /b/ 40 40", "/a/@5 /b/@40 user:a:old user:b:new role:a:old role:b:new"},
		{"created during the earlier backup", "a /a/ 60 60", "a /a/ 60 60", ""},
		{"auth enabled", "", "a /a/ 40 40, b /b/ 60 60", "/a/@40 user:a:new role:a:new"},
		{"upgraded", "a /a/ 0 0", "a /a/ 0 0", "/a/@0 user:a:old role:a:old"},
		{"upgraded and replaced", "a /a/ 0 0", "b /a/ 40 40", "/a/@40 user:b:new role:a:old role:b:new"},
	} {
		before := backupOf("old", c.before)
		if strings.HasPrefix(c.name, "upgraded") {
			before.Tenants = nil
		}
		if got := Between(before, backupOf("new", c.after), at); describe(got) != c.want || !got.Enabled {
			t.Errorf("%s: got %q (auth enabled: %t), want %q", c.name, describe(got), got.Enabled, c.want)
		}
	}
}

func TestAtKeepsSharedRole(t *testing.T) {
	a := backupOf("old", "a /a/ 5 5, b /b/ 5 5")
	a.Users = []etcdfile.Record{{Key: []byte("monitor"), Value: a.Namespaced[0].User.Value}}
	if got := describe(At(a, 4)); got != "role:a:old" {
		t.Errorf("got %q", got)
	}
}

func TestAtClampsStart(t *testing.T) {
	a := backupOf("old", "a /a/ 5 9, b /b/ 7 7, c /c/ 6 6")
	a.Tenants[0].StartsEmpty = true
	if got := At(a, 6); describe(got) != "/a/@6 /c/@6 user:a:old user:c:old role:a:old role:c:old" || got.Tenants[0].StartsEmpty {
		t.Errorf("got %v", got)
	}
	if a.Tenants[0].Start != 9 {
		t.Error("the record of a running node was modified")
	}
}

func TestBetweenUndoesUnfinishedDeletion(t *testing.T) {
	after := backupOf("new", "a /a/ 5 40")
	after.Tenants[0].Deleting, after.Namespaced = true, nil
	if got := Between(backupOf("old", "a /a/ 5 5"), after, 50); describe(got) != "/a/@50 user:a:old role:a:old" || got.Tenants[0].Deleting {
		t.Errorf("got %v", got)
	}
}

// TestBetweenHasDeletedNames: the later names come with a tenant that may have reused one, and only then.
func TestBetweenHasDeletedNames(t *testing.T) {
	for tenants, want := range map[string]bool{"a /a/ 40 40": true, "a /a/ 60 60": false, "": false} {
		after := backupOf("new", tenants)
		after.DeletedNames = &pontoonpb.AuthDeletedNames{Hashes: []uint64{1}}
		if got := Between(backupOf("old", "a /a/ 5 5"), after, 50).DeletedNames; (got != nil) != want {
			t.Errorf("with the later tenants %q: got %v", tenants, got)
		}
	}
}

// TestBetweenRetires: what either backup knows is retired, unless the result has it in use.
func TestBetweenRetires(t *testing.T) {
	before := backupOf("old", "kept /kept/ 5 5")
	before.Retired = retiredWith(&pontoonpb.AuthTenant{Prefix: []byte("/back/"), Members: []string{"back", "ops"}})
	after := backupOf("new", "back /back/ 40 40, later /later/ 60 60")
	after.Retired = retiredWith(before.Tenants[0])
	after.Retired = append(after.Retired, tenancy.RetireName("brief", nil))

	want := retiredWith(after.Tenants[1])
	want = append(want, tenancy.RetireName("brief", nil), tenancy.RetireName("ops", []byte("/back/")))
	got := Between(before, after, 50).Retired
	for _, r := range want {
		if len(got) != len(want) || !slices.ContainsFunc(got, func(other *pontoonpb.AuthRetired) bool { return proto.Equal(r, other) }) {
			t.Fatalf("got %v, want %v", got, want)
		}
	}
}

// TestBetweenRetiresLaterMember: the result lacks a user that joined a tenant between the backups, so its name is retired.
func TestBetweenRetiresLaterMember(t *testing.T) {
	after := backupOf("new", "a /a/ 5 5")
	after.Tenants[0].Members = []string{"a", "bob"}
	after.Namespaced = append(after.Namespaced, etcdfile.NamespacedUser{User: etcdfile.Record{Key: []byte("bob")}, Namespace: []byte("/a/")})
	got := Between(backupOf("old", "a /a/ 5 5"), after, 50).Retired
	if want := tenancy.RetireName("bob", []byte("/a/")); len(got) != 1 || !proto.Equal(got[0], want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
