package auth

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

// applyAs applies a request. method may be empty if the request's type names it.
func applyAs(t *testing.T, s *State, method string, req proto.Message, start *pontoonpb.TenantStart) error {
	c := command(t, req, byNode)
	if c.Start = start; method != "" {
		c.Method = method
	}
	r, _ := s.Apply(c)
	return r.Err
}

// TestTenantInvariants applies random commands to a state from 0.5.0, and finishes the upgrade from 0.8.0 halfway.
func TestTenantInvariants(t *testing.T) {
	for seed := range longtest.Seeds[uint64](10) {
		rng := rand.New(rand.NewPCG(seed, 0))
		oneOf := func(choices ...string) string { return choices[rng.IntN(len(choices))] }
		s := build(t, NewState(), userAdd("root"), give("root", "root"), enable, userAdd("u"),
			&pontoonpb.NamespaceSetRequest{User: "u", Prefix: []byte("a")})
		s.MigrateTenants()
		s.release = Release08
		c := (*Copy)(nil).With(s.Since(0, false))
		for step := range int64(1000) {
			if step == 500 {
				s.release = CurrentRelease
				s.MigrateRetired()
			}
			same := rng.IntN(2) == 0
			user, prefix := oneOf("u", "v", "w"), []byte(oneOf("a", "a/", "b"))
			start := &pontoonpb.TenantStart{Prefix: prefix, Revision: step + 2, Empty: rng.IntN(2) == 0, AuthVersion: s.Version()}
			requests := []proto.Message{
				&pontoonpb.NamespaceSetRequest{User: user, Prefix: prefix, SameCustomer: same}, &pontoonpb.NamespaceRemoveRequest{User: user},
				forgetting(s.retired.name(user)), forgetting(s.retired.prefix(prefix)),
				userAdd(user), userDelete(user), enable, disable,
				roleAdd(user), roleDelete(user), give(user, oneOf("u", "v")), take(user, oneOf("u", "v")),
			}
			method, req := oneOf("", "", "", "", "", "", "TenantAdd", "TenantClose", "TenantRemove"), requests[rng.IntN(len(requests))]
			if method == "TenantAdd" {
				req = &pontoonpb.TenantAddCommand{Name: user, Prefix: prefix, SameCustomer: same}
			} else if method != "" {
				req = s.Tenant(prefix)
			} else if _, forgets := req.(*pontoonpb.TenantForgetCommand); forgets && s.release == CurrentRelease {
				method = "TenantForget"
			}
			before := s.Since(0, false).Tenants
			_ = applyAs(t, s, method, req, start)
			for _, old := range before {
				if now := s.Tenant(old.Prefix); old.Name != "" && method != "TenantRemove" && (now.GetName() != old.Name || !tenancy.Same(now, old)) {
					t.Fatalf("seed %d: %s %T %v has ended the tenant %v", seed, method, req, req, old)
				}
			}
			c = c.With(s.Since(c.Version(), true))
			if why := brokenInvariant(c) + brokenTenants(s, c); why != "" {
				t.Fatalf("seed %d: after %s %T %v: %s: %v", seed, method, req, req, why, c.Tenants())
			}
		}
	}
}

func brokenTenants(s *State, c *Copy) string {
	loaded := NewState()
	for _, r := range s.Records() {
		if r.Key[0] != kindChange {
			value, _ := proto.Marshal(r.Value)
			_ = loaded.Load(r.Key, value)
		}
	}
	if loaded.size != s.size || !slices.Equal(c.Tenants(), sortedTenants(s.tenants)) {
		return "the records or the copy differ from the state"
	}
	if loaded.retired.size != s.retired.size || !slices.Equal(c.Retired(), s.retired.records.sorted()) {
		return "the retired records or their copy differ from the state"
	}
	prefixOf, all := map[string][]byte{}, c.Tenants()
	for i, t := range all {
		if !c.Enabled() || i > 0 && tenancy.Overlap(all[i-1].Prefix, t.Prefix) || t.Deleting && s.hasUsers(t, "") {
			return "a tenant lacks auth, overlaps another, or has users while it is deleted"
		}
		if slices.ContainsFunc(t.PastRoles, func(p *pontoonpb.AuthPastRoles) bool { return !slices.Contains(t.Members, p.User) }) {
			return "a tenant remembers the roles of a stranger"
		}
		if c.RetiredPrefix(t.Prefix) != nil || s.retired.nested(t.Prefix) != nil {
			return "a tenant overlaps a retired prefix"
		}
		for _, name := range t.Members {
			if s.release == CurrentRelease && !t.Deleting && c.User(name) == nil {
				return "a deleted user is still a member"
			}
			if prefixOf[name] != nil {
				return "a name is a member twice"
			}
			prefixOf[name] = t.Prefix
		}
	}
	if slices.ContainsFunc(c.Users(), func(u *pontoonpb.AuthUser) bool { return !bytes.Equal(u.Namespace, prefixOf[u.Name]) }) {
		return "a user's namespace is not that of its tenant"
	}
	return ""
}

// TestTenantDelayedCommands: commands that outlast a tenant neither reveal its history nor affect its successor.
func TestTenantDelayedCommands(t *testing.T) {
	s, prefix := build(t, NewState(), userAdd("root"), give("root", "root"), enable), []byte("/t/")
	startAt := func(revision int64) *pontoonpb.TenantStart {
		return &pontoonpb.TenantStart{Prefix: prefix, Revision: revision, Empty: true, AuthVersion: s.Version()}
	}
	expect := func(want error, method string, req proto.Message, start *pontoonpb.TenantStart) {
		t.Helper()
		if err := applyAs(t, s, method, req, start); !errors.Is(err, want) {
			t.Fatalf("%s: %v, want %v", method, err, want)
		}
	}
	add, delayed := &pontoonpb.TenantAddCommand{Name: "t", Prefix: prefix, SameCustomer: true}, startAt(12)
	expect(nil, "TenantAdd", add, startAt(10))
	first := s.Tenant(prefix)
	expect(nil, "TenantClose", first, nil)
	if expect(nil, "TenantRemove", first, nil); s.Fence() != s.Version() {
		t.Error("the removal has not moved the fence")
	}
	expect(tenancy.ErrStaleStart, "TenantAdd", add, delayed)
	start := startAt(20)
	build(t, s, userAdd("unrelated"), userDelete("unrelated"))
	expect(nil, "TenantAdd", add, start)
	expect(tenancy.ErrGone, "TenantClose", first, nil)
	expect(tenancy.ErrGone, "", &pontoonpb.TenantRaiseStartRequest{Prefix: prefix, Created: 10, Start: 40}, nil)
	for _, to := range []int64{30, 25} {
		expect(nil, "", &pontoonpb.TenantRaiseStartRequest{Prefix: prefix, Created: 20, Start: to}, nil)
	}
	if got := s.Tenant(prefix); got.Start != 30 || got.StartsEmpty {
		t.Errorf("after raising its start, the tenant is %v", got)
	}
}

// TestTenantSuccessor: in 0.8.0, a named tenant that was emptied by hand keeps its members, whoever joins it next.
func TestTenantSuccessor(t *testing.T) {
	prefix := []byte("/t/")
	set := func(user string) proto.Message { return &pontoonpb.NamespaceSetRequest{User: user, Prefix: prefix} }
	for _, c := range []struct {
		join  proto.Message
		empty bool
		want  *pontoonpb.AuthTenant
	}{
		{set("new"), true, &pontoonpb.AuthTenant{Name: "t", Created: 10, Members: []string{"new", "ops", "t"}}},
		{set("new"), false, &pontoonpb.AuthTenant{Name: "t", Created: 10, Members: []string{"new", "ops", "t"}}},
		{userAdd("t"), true, &pontoonpb.AuthTenant{Name: "t", Created: 10, Members: []string{"ops", "t"}}},
		{userAdd("t"), false, &pontoonpb.AuthTenant{Name: "t", Created: 10, Members: []string{"ops", "t"}}},
	} {
		s := build(t, NewState(), userAdd("root"), give("root", "root"), enable, userAdd("ops"), userAdd("new"))
		s.release = Release08
		start := &pontoonpb.TenantStart{Prefix: prefix, Revision: 10, Empty: true, AuthVersion: s.Version()}
		add := &pontoonpb.TenantAddCommand{Name: "t", Prefix: prefix}
		if err := errors.Join(applyAs(t, s, "TenantAdd", add, start), applyAs(t, s, "", set("ops"), start)); err != nil {
			t.Fatal(err)
		}
		build(t, s, userDelete("t"), userDelete("ops"))
		start.Revision, start.Empty = 20, c.empty
		if err := applyAs(t, s, "", c.join, start); !errors.Is(err, tenancy.ErrStaleStart) {
			t.Errorf("%v with a start from before the deletions: %v", c.join, err)
		}
		start.AuthVersion = s.Version()
		c.want.Prefix, c.want.Start, c.want.StartsEmpty = prefix, 20, c.empty
		c.want.PastRoles = []*pontoonpb.AuthPastRoles{{User: "t", Roles: []string{"t"}}}
		if err := applyAs(t, s, "", c.join, start); err != nil || !proto.Equal(s.Tenant(prefix), c.want) {
			t.Errorf("%v: got %v, %v; want %v", c.join, s.Tenant(prefix), err, c.want)
		}
	}
}

// TestTenantOutlivesItsUser: standbys are bound to a tenant, so replacing the user of existing keys must not replace it.
func TestTenantOutlivesItsUser(t *testing.T) {
	set := &pontoonpb.NamespaceSetRequest{User: "old", Prefix: []byte("/t/")}
	s := build(t, NewState(), userAdd("root"), give("root", "root"), enable, userAdd("old"), set)
	s.MigrateTenants()
	s.release = Release08
	build(t, s, userDelete("old"), userAdd("new"))
	set.User = "new"
	err := applyAs(t, s, "", set, &pontoonpb.TenantStart{Prefix: set.Prefix, Revision: 20, AuthVersion: s.Version()})
	want := &pontoonpb.AuthTenant{Prefix: set.Prefix, Start: 20, Members: []string{"new"}}
	if got := s.Tenant(set.Prefix); err != nil || !proto.Equal(got, want) {
		t.Errorf("got %v, %v; want %v", got, err, want)
	}
}
