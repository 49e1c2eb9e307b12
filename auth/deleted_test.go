package auth

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

// tenantState is a state with auth, and a copy that follows it by deltas.
type tenantState struct {
	*State
	t      *testing.T
	follow *Copy
}

func newTenantState(t *testing.T) *tenantState {
	return &tenantState{State: build(t, NewState(), userAdd("root"), give("root", "root"), enable), t: t}
}

// newTenantState08 applies all commands by the rules of 0.8.0.
func newTenantState08(t *testing.T) *tenantState {
	s := newTenantState(t)
	s.release = Release08
	return s
}

func (s *tenantState) start(prefix string, empty bool) *pontoonpb.TenantStart {
	return &pontoonpb.TenantStart{Prefix: []byte(prefix), Revision: int64(s.Version()) + 10, Empty: empty, AuthVersion: s.Version()}
}

func (s *tenantState) must(method string, req proto.Message, start *pontoonpb.TenantStart) {
	s.t.Helper()
	if err := applyAs(s.t, s.State, method, req, start); err != nil {
		s.t.Fatalf("%s %v: %v", method, req, err)
	}
}

func (s *tenantState) create(name, hash string) {
	s.must("TenantAdd", &pontoonpb.TenantAddCommand{Name: name, Prefix: []byte(name + "/"), PasswordHash: []byte(hash)}, s.start(name+"/", true))
}

func (s *tenantState) join(user, prefix string) {
	s.must("", &pontoonpb.NamespaceSetRequest{User: user, Prefix: []byte(prefix)}, s.start(prefix, true))
}

func (s *tenantState) remove(name string) {
	t := s.Tenant([]byte(name + "/"))
	s.must("TenantClose", t, nil)
	s.must("TenantRemove", t, nil)
}

// wantCertificate checks a certificate in a copy that follows, in a new one, and in one of the stored records.
func (s *tenantState) wantCertificate(name string, accepted bool) {
	s.t.Helper()
	loaded := NewState()
	for _, r := range s.Records() {
		value, _ := proto.Marshal(r.Value)
		if err := loaded.Load(r.Key, value); err != nil {
			s.t.Fatal(err)
		}
	}
	s.follow = s.follow.With(s.Since(s.follow.Version(), s.follow != nil))
	id, want := Identity{name, Certified}, rpctypes.ErrGRPCPermissionDenied
	if accepted {
		want = nil
	}
	for i, c := range []*Copy{s.follow, copyOf(s.State), copyOf(loaded)} {
		if got, access := c.Alive(id), c.Access(id).Check(); !errors.Is(got, want) || !errors.Is(access, want) {
			s.t.Errorf("copy %d, certificate of %s: got %v and %v, want %v", i, name, got, access, want)
		}
	}
}

func TestCertificateOfDeletedTenant(t *testing.T) {
	s := newTenantState08(t)
	s.create("blue", "")
	s.create("first", testHash)
	build(t, s.State, userAdd("ops"), userAdd("plain"), userAdd("gone"), userDelete("gone"))
	s.join("ops", "blue/")
	s.wantCertificate("blue", true)
	s.must("TenantClose", s.Tenant([]byte("blue/")), nil)
	for name, accepted := range map[string]bool{"blue": false, "ops": false, "first": true, "plain": true, "gone": true, "unknown": true} {
		s.wantCertificate(name, accepted)
	}
	s.remove("blue")
	s.create("blue", testHash)
	s.wantCertificate("blue", false)
	if err := s.follow.Check(Identity{"blue", s.Revision()}, Need{Key: []byte("blue/k")}); err != nil {
		t.Errorf("the successor's token: %v", err)
	}
	s.remove("blue")
	s.create("blue", "")
	s.wantCertificate("blue", true)

	build(t, s.State, userAdd("ops"), give("ops", "root"))
	s.wantCertificate("ops", false)
	if r, _ := s.Apply(command(t, roleAdd("r"), &pontoonpb.AuthCaller{User: "ops", Since: Certified})); r.Err == nil {
		t.Error("the old certificate changes roles")
	}
	build(t, s.State, userDelete("ops"), userWithout("ops"))
	s.wantCertificate("ops", true)
}

// TestCertificateOfFormerMember: a tenant's users may be gone before it is deleted. A name that is used elsewhere stays valid.
func TestCertificateOfFormerMember(t *testing.T) {
	type steps = []proto.Message
	leave := &pontoonpb.NamespaceRemoveRequest{User: "blue"}
	for name, c := range map[string]struct {
		steps    steps
		accepted bool
	}{
		"replaced":           {steps{userDelete("blue"), &pontoonpb.NamespaceSetRequest{User: "new", Prefix: []byte("blue/")}}, false},
		"removed":            {steps{leave, userDelete("blue")}, false},
		"an ordinary user":   {steps{leave}, true},
		"another's old user": {steps{&pontoonpb.NamespaceSetRequest{User: "blue", Prefix: []byte("green/")}, userDelete("blue")}, true},
	} {
		t.Run(name, func(t *testing.T) {
			s := newTenantState08(t)
			s.create("blue", testHash)
			build(t, s.State, userAdd("new"))
			for _, step := range c.steps {
				if set, ok := step.(*pontoonpb.NamespaceSetRequest); ok {
					s.join(set.User, string(set.Prefix))
				} else {
					build(t, s.State, step)
				}
			}
			s.must("TenantClose", s.Tenant([]byte("blue/")), nil)
			s.wantCertificate("blue", c.accepted)
		})
	}
}

// TestDeletedNamesAreBounded: dropping a name never opens a successor that has a password.
func TestDeletedNamesAreBounded(t *testing.T) {
	s := newTenantState08(t)
	for _, name := range []string{"live", "oldest", "second"} {
		s.create(name, "")
		s.remove(name)
	}
	s.create("live", testHash)
	for i := range deletedNamesMax - 2 {
		s.deleted.Hashes = append(s.deleted.Hashes, nameHash(fmt.Sprint(i)))
	}
	for range 2 { // the same name takes one place
		s.create("newest", "")
		s.remove("newest")
	}
	if n := len(s.deleted.Hashes); n != deletedNamesMax+1 {
		t.Errorf("%d names are remembered", n)
	}
	for name, accepted := range map[string]bool{"live": false, "oldest": true, "second": false, "newest": false} {
		s.wantCertificate(name, accepted)
	}
	s.create("oldest", testHash)
	s.wantCertificate("oldest", false)
}

// TestUserAddedAgain removes the user u of a tenant in several ways, and adds it again.
func TestUserAddedAgain(t *testing.T) {
	type steps = []proto.Message
	remove := steps{userDelete("u"), roleDelete("u")}
	for _, c := range []struct {
		name                  string
		steps                 steps
		named, keys, returned bool
	}{
		{name: "removed", steps: remove},
		{name: "the role first", steps: steps{roleDelete("u"), userDelete("u")}},
		{name: "a new role of that name", steps: append(remove, roleAdd("u"))},
		{name: "revoked and deleted", steps: steps{take("u", "u"), userDelete("u"), roleDelete("u")}},
		{name: "replaced", steps: steps{userDelete("u")}, returned: true},
		{name: "revoked and replaced", steps: steps{take("u", "u"), userDelete("u")}, returned: true},
		{name: "a role remains", steps: append(steps{roleAdd("r"), give("u", "r")}, remove...), returned: true},
		{name: "a later role remains", steps: steps{roleDelete("u"), roleAdd("r"), give("u", "r"), userDelete("u")}, returned: true},
		{name: "keys remain", steps: remove, keys: true, returned: true},
		{name: "made by tenant create", steps: remove, named: true, returned: true},
	} {
		s := newTenantState08(t)
		if c.named {
			s.create("u", testHash)
		} else {
			build(t, s.State, userAdd("u"), roleAdd("u"), give("u", "u"))
			s.join("u", "u/")
		}
		stale := s.start("u/", true)
		build(t, s.State, c.steps...)
		if err := applyAs(t, s.State, "", userAdd("u"), stale); !errors.Is(err, tenancy.ErrStaleStart) {
			t.Errorf("%s: with a start from before the deletion: %v", c.name, err)
		}
		s.must("", userAdd("u"), s.start("u/", !c.keys))
		if u := s.users["u"]; (len(u.Namespace) > 0) != c.returned || slices.Contains(s.Tenant([]byte("u/")).Members, "u") != c.returned {
			t.Errorf("%s: got %v in %v", c.name, u, s.Tenant([]byte("u/")))
		}
	}
}

// TestTokenOfDeletedTenant uses JWTs that another service has signed, with any revision.
func TestTokenOfDeletedTenant(t *testing.T) {
	const secret = "secret"
	tokens, err := NewTokens("jwt,sign-method=HS256,priv-key="+writeFile(t, []byte(secret)), 0, time.Now)
	if err != nil {
		t.Fatal(err)
	}
	s := newTenantState08(t)
	want := func(user string, revision float64, want error) {
		t.Helper()
		token, err := jwt.NewWithClaims(jwt.SigningMethodHS256, jwt.MapClaims{"username": user, "revision": revision}).SignedString([]byte(secret))
		if err != nil {
			t.Fatal(err)
		}
		c := copyOf(s.State)
		id, identifyErr := tokens.Identify(c, token)
		for i, got := range []error{identifyErr, c.Check(id), c.Access(id).Check()} {
			if !errors.Is(got, want) {
				t.Errorf("%s claims %v at revision %d, check %d: got %v, want %v", user, revision, c.Revision(), i, got, want)
			}
		}
		if want != nil && (c.CheckRoot(id) == nil || c.HasBuiltIn(id, ViewerRole)) {
			t.Errorf("%s claims %v, and has its successor's role", user, revision)
		}
	}
	s.create("blue", testHash)
	s.create("green", testHash)
	build(t, s.State, userAdd("ops"), userAdd("plain"))
	s.join("ops", "blue/")
	future := []float64{1e6, 1e30}
	for _, revision := range future { // this also caches the tokens
		want("blue", revision, nil)
		want("ops", revision, nil)
	}

	s.remove("blue")
	s.create("blue", "")
	build(t, s.State, userAdd("ops"), give("ops", "root"), give("ops", ViewerRole), userDelete("plain"), userAdd("plain"))
	for _, revision := range future {
		want("blue", revision, rpctypes.ErrGRPCInvalidAuthToken)
		want("ops", revision, rpctypes.ErrGRPCInvalidAuthToken)
		want("green", revision, nil)
		want("plain", revision, nil)
	}

	now := float64(s.Revision())
	want("blue", now, nil)
	want("blue", now+1, rpctypes.ErrGRPCInvalidAuthToken)
	build(t, s.State, roleAdd("any"))
	want("blue", now+1, nil)

	// Earlier releases apply this command, so replicas would diverge if State rejected it.
	if r, _ := s.Apply(command(t, roleAdd("r"), &pontoonpb.AuthCaller{User: "ops", Since: 1e6})); r.Err != nil {
		t.Errorf("a command that was already proposed: %v", r.Err)
	}
}
