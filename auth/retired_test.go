package auth

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

// forgetting returns the command that deletes a record, which may be nil.
func forgetting(r *pontoonpb.AuthRetired) *pontoonpb.TenantForgetCommand {
	if r == nil {
		return &pontoonpb.TenantForgetCommand{}
	}
	return &pontoonpb.TenantForgetCommand{Retired: []*pontoonpb.AuthRetired{r}}
}

func (s *tenantState) tryCreate(name, prefix string, same bool) error {
	add := &pontoonpb.TenantAddCommand{Name: name, Prefix: []byte(prefix), SameCustomer: same, Certificate: true}
	return applyAs(s.t, s.State, "TenantAdd", add, s.start(prefix, true))
}

func (s *tenantState) tryJoin(user, prefix string, same bool) error {
	set := &pontoonpb.NamespaceSetRequest{User: user, Prefix: []byte(prefix), SameCustomer: same}
	return applyAs(s.t, s.State, "", set, s.start(prefix, true))
}

func (s *tenantState) tryAdd(user string) error { return applyAs(s.t, s.State, "", userAdd(user), nil) }

func (s *tenantState) tryForget(r *pontoonpb.AuthRetired) error {
	return applyAs(s.t, s.State, "TenantForget", forgetting(r), nil)
}

// want checks that an error has a text, or that there is none if the text is empty.
func (s *tenantState) want(text string, err error) {
	s.t.Helper()
	if (err == nil) != (text == "") || err != nil && !strings.Contains(err.Error(), text) {
		s.t.Errorf("got %v, want %q", err, text)
	}
}

func TestRetiredName(t *testing.T) {
	s := newTenantState(t)
	s.create("blue", "")
	s.create("green", "")
	build(t, s.State, userAdd("ops"), userAdd("deleted"), userAdd("left"), userAdd("plain"))
	for _, user := range []string{"ops", "deleted", "left"} {
		s.join(user, "blue/")
	}
	build(t, s.State, &pontoonpb.NamespaceRemoveRequest{User: "left"})
	s.wantCertificate("left", true)
	build(t, s.State, userDelete("deleted"), userDelete("left"), userDelete("plain"))
	s.remove("blue")
	s.remove("green")
	for _, name := range []string{"blue", "ops", "deleted", "left"} {
		s.want("tenant forget "+name, s.tryAdd(name))
		s.want("--same-customer", s.tryCreate(name, "new/", false))
		s.want("different tenants", s.tryCreate(name, "green/", true))
		s.wantCertificate(name, false)
	}
	s.want("", s.tryAdd("plain"))

	s.want("", s.tryCreate("blue", "blue/", true))
	s.wantCertificate("blue", true)
	s.want("retired", s.tryAdd("ops"))
	s.want("", s.tryForget(s.retired.name("ops")))
	s.want("", s.tryAdd("ops"))
	if namespace := s.users["ops"].Namespace; len(namespace) > 0 {
		t.Errorf("a forgotten name has the namespace %q", namespace)
	}
}

func TestRetiredPrefix(t *testing.T) {
	s := newTenantState(t)
	build(t, s.State, userAdd("next"))
	s.create("a/b", "")
	s.remove("a/b")
	for _, prefix := range []string{"a", "a/", "a/b/", "a/b/c/"} {
		s.want("tenant forget a/b/", s.tryCreate("new", prefix, false))
		s.want("tenant forget a/b/", s.tryJoin("next", prefix, false))
		if prefix != "a/b/" {
			s.want("overlaps the retired prefix", s.tryCreate("new", prefix, true))
			s.want("overlaps the retired prefix", s.tryJoin("next", prefix, true))
		}
	}
	s.want("", s.tryCreate("neighbor", "a/b0", false))

	s.want("", s.tryJoin("next", "a/b/", true))
	s.remove("a/b")
	retired := s.retired.prefix([]byte("a/b/"))
	s.want("", s.tryForget(retired))
	s.want("", s.tryCreate("new", "a/b/c/", false))
	s.want("changed concurrently", s.tryForget(retired))
}

// TestTenantWithoutUsers: it counts as retired, and its customer gets it back with its history.
func TestTenantWithoutUsers(t *testing.T) {
	s := newTenantState(t)
	build(t, s.State, userAdd("old"), userAdd("next"))
	s.create("blue", "")
	s.join("old", "app/")
	blue, app := s.Tenant([]byte("blue/")), s.Tenant([]byte("app/"))
	build(t, s.State, userDelete("blue"), userDelete("old"))
	for _, prefix := range []string{"blue/", "app/"} {
		s.want("--same-customer", s.tryJoin("next", prefix, false))
		s.want("conflicts", s.tryJoin("next", prefix+"a/", true))
	}
	s.want("--same-customer", s.tryCreate("blue", "blue/", false))
	s.want("--same-customer", s.tryCreate("new", "app/", false))
	s.want("still exists", s.tryForget(s.retired.name("blue")))

	s.want("", s.tryCreate("blue", "blue/", true))
	if got := s.Tenant(blue.Prefix); !proto.Equal(got, blue) {
		t.Errorf("got %v, want %v", got, blue)
	}
	s.want("", s.tryCreate("new", "app/", true))
	if got := s.Tenant(app.Prefix); !tenancy.Same(got, app) || got.Start != app.Start || !got.RevivedWithKeys {
		t.Errorf("got %v from %v", got, app)
	}
}

func TestPrefixStaysRetiredWithoutAuth(t *testing.T) {
	s := newTenantState(t)
	build(t, s.State, userAdd("old"), userAdd("next"))
	s.join("old", "app/")
	build(t, s.State, userDelete("old"), disable)
	s.want("retired", s.tryAdd("old"))
	build(t, s.State, enable)
	s.want("retired", s.tryJoin("next", "app/", false))
}

// TestCommandsRaceWithDeletion applies each command between the steps of a deletion, and after it.
func TestCommandsRaceWithDeletion(t *testing.T) {
	s := newTenantState(t)
	s.create("blue", "")
	build(t, s.State, userAdd("late"), userAdd("next"))
	read := s.Tenant([]byte("blue/"))
	s.join("late", "blue/")
	for _, step := range []string{"TenantClose", "TenantRemove"} {
		s.must(step, read, nil)
		for i, err := range []error{
			s.tryAdd("blue"), s.tryAdd("late"), s.tryCreate("late", "new/", false), s.tryCreate("new", "blue/", false),
			s.tryJoin("next", "blue/", false), s.tryJoin("next", "blue/a/", false),
		} {
			if err == nil {
				t.Fatalf("after %s, command %d succeeds", step, i)
			}
		}
		if step == "TenantClose" {
			s.want("being deleted", s.tryCreate("blue", "blue/", true))
			s.want("being deleted", s.tryForget(s.retired.name("late")))
		}
	}

	// A revival may bring keys, so it must not arrive after the prefix was freed.
	delayed := s.start("blue/", false)
	s.want("", s.tryForget(s.retired.prefix(read.Prefix)))
	revive := &pontoonpb.TenantAddCommand{Name: "blue", Prefix: read.Prefix, SameCustomer: true}
	if err := applyAs(t, s.State, "TenantAdd", revive, delayed); !errors.Is(err, tenancy.ErrStaleStart) {
		t.Errorf("a delayed revival: %v", err)
	}
}

func TestRetiredNamesAreNeverEvicted(t *testing.T) {
	s := newTenantState(t)
	const deletions = deletedNamesMax + 1
	for i := range deletions {
		s.create(fmt.Sprint(i), "")
		s.remove(fmt.Sprint(i))
	}
	for i := range deletions {
		if s.tryCreate(fmt.Sprint(i), "new/", false) == nil || s.tryCreate("new", fmt.Sprint(i, "/"), false) == nil {
			t.Fatalf("the name or prefix of tenant %d is free", i)
		}
	}
	s.wantCertificate("0", false)
	s.create("new", testHash)
	s.wantCertificate("new", true)
}

func TestDeletionNeedsNoRoom(t *testing.T) {
	s := newTenantState(t)
	s.create("blue", "")
	build(t, s.State, userAdd("ops"))
	s.join("ops", "blue/")
	s.size = sizeMax
	build(t, s.State, &pontoonpb.NamespaceRemoveRequest{User: "ops"})
	s.remove("blue")
	s.size = sizeMax - s.retired.size - 200
	s.want("tenant forget", s.tryAdd("new"))
	s.want("", s.tryForget(s.retired.name("blue")))
	s.want("", s.tryAdd("new"))
}

func TestMigrateRetired(t *testing.T) {
	s := newTenantState08(t)
	for _, name := range []string{"gone", "reused", "service"} {
		s.create(name, "")
		s.remove(name)
	}
	s.create("reused", testHash)
	build(t, s.State, userAdd("service"), userAdd("former"))
	s.join("former", "reused/")
	build(t, s.State, userDelete("former"))

	s.release = CurrentRelease
	before := s.Revision()
	if s.MigrateRetired(); s.Revision() == before {
		t.Error("the auth revision is unchanged, so backups would omit the retired names")
	}
	if again := s.MigrateRetired(); again != nil {
		t.Errorf("a second migration, as after a restore, changes %v", again)
	}
	for _, name := range []string{"gone", "former"} {
		s.want("retired", s.tryAdd(name))
	}
	s.want("", s.tryCreate("gone", "gone/", true))
	for name, accepted := range map[string]bool{"gone": true, "reused": false, "service": false} {
		s.wantCertificate(name, accepted)
	}

	build(t, s.State, userDelete("service"))
	s.want("retired", s.tryAdd("service"))
	s.remove("reused")
	s.want("more than one tenant", s.tryCreate("reused", "reused/", true))
	s.want("", s.tryForget(s.retired.name("reused")))
	s.want("", s.tryCreate("reused", "reused/", true))
	s.wantCertificate("reused", true)
}

// TestMemberChangesCustomer: a user's credentials go to another tenant only if the operator says so.
func TestMemberChangesCustomer(t *testing.T) {
	s := newTenantState(t)
	s.create("blue", "")
	s.create("green", "")
	for _, user := range []string{"moved", "left", "forgotten"} {
		build(t, s.State, userAdd(user))
		s.join(user, "blue/")
	}
	build(t, s.State, &pontoonpb.NamespaceRemoveRequest{User: "left"}, &pontoonpb.NamespaceRemoveRequest{User: "forgotten"})
	for _, prefix := range []string{"green/", "new/"} {
		s.want("belongs to tenant blue", s.tryJoin("moved", prefix, false))
		s.want("tenant forget left", s.tryJoin("left", prefix, false))
	}
	s.want("", s.tryJoin("moved", "blue/", false))
	s.want("", s.tryJoin("moved", "green/", true))
	s.want("", s.tryForget(s.retired.name("forgotten")))
	s.want("", s.tryJoin("forgotten", "green/", false))

	s.remove("blue")
	s.want("", s.tryForget(s.retired.prefix([]byte("blue/"))))
	s.want("", s.tryCreate("successor", "blue/", false))
	s.want("tenant forget left", s.tryJoin("left", "blue/", false))
	s.want("", s.tryJoin("left", "blue/", true))
}

// TestRevivalKeepsChecks: two customers had a name in 0.8.0, and the second returns after the upgrade.
func TestRevivalKeepsChecks(t *testing.T) {
	for _, atUpgrade := range []string{"deleted", "being deleted", "without its user"} {
		t.Run(atUpgrade, func(t *testing.T) {
			s := newTenantState08(t)
			s.create("acme", "")
			s.remove("acme")
			s.create("acme", testHash)
			switch atUpgrade {
			case "deleted":
				s.remove("acme")
			case "being deleted":
				s.must("TenantClose", s.Tenant([]byte("acme/")), nil)
			case "without its user":
				build(t, s.State, &pontoonpb.NamespaceRemoveRequest{User: "acme"}, userDelete("acme"))
			}
			s.release = CurrentRelease
			s.MigrateRetired()
			if atUpgrade == "being deleted" {
				s.remove("acme")
			}

			add := &pontoonpb.TenantAddCommand{Name: "acme", Prefix: []byte("acme/"), PasswordHash: []byte(testHash), SameCustomer: true}
			s.must("TenantAdd", add, s.start("acme/", true))
			s.wantCertificate("acme", false)
			if !s.follow.rejectsToken(Identity{"acme", s.Revision() + 1000}) {
				t.Error("the first customer's JWT is accepted")
			}
			if err := s.follow.Check(Identity{"acme", s.Revision()}, Need{Key: []byte("acme/k")}); err != nil {
				t.Errorf("the second customer's token: %v", err)
			}
		})
	}
}

// TestMigrateRetiresUserThatLeft: the tenant's own user has lost its namespace in 0.8.0.
func TestMigrateRetiresUserThatLeft(t *testing.T) {
	s := newTenantState08(t)
	s.create("acme", "")
	build(t, s.State, &pontoonpb.NamespaceRemoveRequest{User: "acme"})
	s.release = CurrentRelease
	s.MigrateRetired()
	if again := s.MigrateRetired(); again != nil {
		t.Errorf("a second migration changes %v", again)
	}
	s.wantCertificate("acme", true)
	build(t, s.State, userDelete("acme"))
	s.remove("acme")
	s.want("retired", s.tryCreate("acme", "new/", false))
	s.want("", s.tryCreate("acme", "acme/", true))
}
