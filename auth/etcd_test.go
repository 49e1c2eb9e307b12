package auth

import (
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

// TestSnapshotForm writes users and roles as etcd's snapshot files have them, and begins a cluster with them.
func TestSnapshotForm(t *testing.T) {
	s := withUsers(t)
	build(t, s, roleAdd("root"), roleAdd("r"), give("u", "r"))
	build(t, s, allow("r", READ, "a", "b"), allow("r", WRITE, "a", ""))
	var users []*authpb.User
	for _, u := range copyOf(s).Users() {
		users = append(users, UserToEtcd(u))
	}
	var roles []*authpb.Role
	for _, r := range copyOf(s).Roles() {
		roles = append(roles, RoleToEtcd(r))
	}
	want := &authpb.User{
		Name: []byte("u"), Password: []byte(testHash), Roles: []string{"r"},
		Options: &authpb.UserAddOptions{},
	}
	if !proto.Equal(users[2], want) {
		t.Errorf("user u is %v", users[2])
	}
	restored, err := FromEtcd(true, s.Revision(), users, roles)
	if err != nil {
		t.Fatal(err)
	}
	if restored.Version() != 1 || restored.Fence() != 1 || restored.Revision() != s.Revision() ||
		!restored.Enabled() || restored.size != s.size {
		t.Errorf("the restored state is %v", restored.state)
	}
	for _, u := range sortedUsers(restored.users) {
		old := proto.CloneOf(s.users[u.GetName()])
		old.Changed, old.Since = 1, s.Revision()
		if !proto.Equal(u, old) {
			t.Errorf("restored %v, want %v", u, old)
		}
	}
	for _, r := range sortedRoles(restored.roles) {
		old := proto.CloneOf(s.roles[r.GetName()])
		old.Changed = 1
		if !proto.Equal(r, old) {
			t.Errorf("restored %v, want %v", r, old)
		}
	}
	checkTokenKey(t, restored)
}

// TestEmptyRangesFromEtcd: early releases of etcd 3.4 and 3.5 store permissions for empty ranges, which allow nothing.
func TestEmptyRangesFromEtcd(t *testing.T) {
	role := &authpb.Role{Name: []byte("r")}
	for _, p := range [][2]string{{"", "a"}, {"b", "f"}, {"h", "c"}, {"i", "j"}} {
		role.KeyPermission = append(role.KeyPermission, &authpb.Permission{Key: []byte(p[0]), RangeEnd: []byte(p[1])})
	}
	s, err := FromEtcd(true, 1, []*authpb.User{{Name: []byte("u"), Roles: []string{"r"}}}, []*authpb.Role{role})
	if err != nil {
		t.Fatal(err)
	}
	for key, want := range map[string]bool{"0": false, "b": true, "d": true, "g": false, "h": false, "i": true} {
		if err := copyOf(s).Check(Identity{User: "u", Since: Certified}, Need{Key: []byte(key)}); (err == nil) != want {
			t.Errorf("a read of %q: %v", key, err)
		}
	}
}

// checkTokenKey lets a restored state get its key for tokens.
func checkTokenKey(t *testing.T, s *State) {
	t.Helper()
	if !s.NeedsTokenKey() {
		t.Fatal("a restored state has a token key")
	}
	before := copyOf(s)
	if !before.NeedsTokenKey() || (*Copy)(nil).NeedsTokenKey() {
		t.Error("a copy does not say whether a token key is missing")
	}
	version, revision, fence := s.Version(), s.Revision(), s.Fence()
	build(t, s, enable)
	if s.NeedsTokenKey() || s.Version() != version+1 || s.Revision() != revision || s.Fence() != fence {
		t.Errorf("with a token key the state is %v", s.state)
	}
	c := before.With(s.Since(before.Version(), true))
	if c.NeedsTokenKey() {
		t.Error("the copy still has no token key")
	}
	tokens := newTokens(t, "simple", newClock())
	identify(t, tokens, c, issue(t, tokens, c, "u"), "u")
}

// TestDuplicatePermissions has a role as only etcd makes it: two permissions with the same key and end.
func TestDuplicatePermissions(t *testing.T) {
	p := func(kind authpb.Permission_Type, key, end string) *authpb.Permission {
		return &authpb.Permission{PermType: kind, Key: []byte(key), RangeEnd: []byte(end)}
	}
	got := RoleFromEtcd(&authpb.Role{Name: []byte("r"), KeyPermission: []*authpb.Permission{
		p(READ, "b", ""), p(READ, "a", "b"), p(READ, "a", "c"), p(WRITE, "a", "b"), p(9, "d", ""),
		p(READ, "d", ""), p(READWRITE, "e", ""), p(READ, "e", ""), p(WRITE, "f", ""), p(9, "f", ""),
	}})
	want := RoleFromEtcd(&authpb.Role{Name: []byte("r"), KeyPermission: []*authpb.Permission{
		p(READWRITE, "a", "b"), p(READ, "a", "c"), p(READ, "b", ""), p(READ, "d", ""), p(READWRITE, "e", ""),
		p(WRITE, "f", ""),
	}})
	if !proto.Equal(got, want) {
		t.Errorf("the role has %v, want %v", got, want)
	}
}

func TestFromEtcdRefuses(t *testing.T) {
	if _, err := FromEtcd(false, 1, []*authpb.User{{}}, nil); err != rpctypes.ErrGRPCUserEmpty {
		t.Errorf("a user without name: %v", err)
	}
	if _, err := FromEtcd(false, 1, nil, []*authpb.Role{{}}); err != rpctypes.ErrGRPCRoleEmpty {
		t.Errorf("a role without name: %v", err)
	}
	if _, err := FromEtcd(false, 1, []*authpb.User{{Name: []byte("\xff")}}, nil); err == nil {
		t.Error("a name that no record can hold was taken")
	}
	large := &authpb.User{Name: []byte("u"), Password: make([]byte, sizeMax)}
	if _, err := FromEtcd(false, 1, []*authpb.User{large}, nil); err == nil {
		t.Error("too large a user was taken")
	}
}

func TestRoleGet(t *testing.T) {
	s := build(t, NewState(), roleAdd("root"), roleAdd("r"))
	build(t, s, allow("root", READ, "a", ""), allow("r", READ, "a", ""))
	all := &authpb.Permission{PermType: READWRITE, Key: []byte{}, RangeEnd: []byte{0}}
	one := &authpb.Permission{PermType: READ, Key: []byte("a")}
	for role, want := range map[string]*authpb.Permission{"root": all, "r": one} {
		if got := RoleGet(s.roles[role]); len(got) != 1 || !proto.Equal(got[0], want) {
			t.Errorf("role %s has %v", role, got)
		}
	}
}
