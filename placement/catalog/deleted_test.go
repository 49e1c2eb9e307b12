package catalog

import (
	"errors"
	"slices"
	"testing"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// TestDeletedTenantsNeedUpgrade: until the upgrade from 0.6.0 or 0.8.0 is finished, tenants have the records of that release.
func TestDeletedTenantsNeedUpgrade(t *testing.T) {
	users, err := auth.FromEtcd(true, 1, []*authpb.User{{Name: []byte("root")}}, nil)
	if err != nil {
		t.Fatal(err)
	}
	k := New(Bootstrap{Auth: users})
	k.finishUpgrade(lacking([]string{FeatureDeletedTenants, FeatureRetiredNames}, Features()))
	change := func(method, name string, req proto.Message) {
		t.Helper()
		b, _ := proto.Marshal(req)
		start := &pontoonpb.TenantStart{Prefix: []byte(name), Revision: int64(users.Version()), Empty: true, AuthVersion: users.Version()}
		if r, _ := k.changeAuth(&pontoonpb.AuthCommand{Method: method, Request: b, Start: start, Caller: &pontoonpb.AuthCaller{Internal: true}}); r.Err != nil {
			t.Fatalf("%s %s: %v", method, name, r.Err)
		}
	}
	create := func(name string) {
		change("TenantAdd", name, &pontoonpb.TenantAddCommand{Name: name, Prefix: []byte(name)})
	}
	step := func(method, name string) { change(method, name, users.Tenant([]byte(name))) }
	for _, name := range []string{"gone", "reused"} {
		create(name)
		step("TenantClose", name)
		step("TenantRemove", name)
	}
	create("halfway")
	step("TenantClose", "halfway")
	create("reused")
	first := users.Tenant([]byte("reused"))
	change("UserDelete", "", &pb.AuthUserDeleteRequest{Name: "reused"})
	change("UserAdd", "reused", &pb.AuthUserAddRequest{Name: "reused"})
	if all := users.Since(0, false); all.DeletedNames != nil || users.Tenant(first.Prefix).Created == first.Created ||
		slices.ContainsFunc(all.Tenants, func(t *pontoonpb.AuthTenant) bool { return len(t.PastRoles) > 0 }) {
		t.Errorf("0.6.0 would not have stored %v", all)
	}

	before := users.Revision()
	if k.finishUpgrade([]string{FeatureDeletedTenants}); users.Revision() == before {
		t.Error("the auth revision is unchanged, so backups would omit the deleted names")
	}
	// A deletion removes the quotas that it finds, so none may be added once it has begun.
	current := users.Tenant(first.Prefix)
	for _, of := range []*pontoonpb.AuthTenant{users.Tenant([]byte("halfway")), first, {Name: "gone"}, current} {
		if r, _ := k.putSetting(&pontoonpb.SettingRecord{Name: "quota/user/a", Tenant: of}); (r.Err == nil) != (of == current) {
			t.Errorf("a quota of %v: %v", of, r.Err)
		}
	}
	step("TenantRemove", "halfway")
	c := (*auth.Copy)(nil).With(users.Since(0, false))
	for name, want := range map[string]bool{"gone": true, "halfway": true, "reused": false} {
		if c.WasDeleted(name) != want {
			t.Errorf("after the upgrade, %s counts as deleted: %t", name, !want)
		}
	}

	forget := &pontoonpb.AuthCommand{Method: "TenantForget", Caller: &pontoonpb.AuthCaller{Internal: true}}
	if r, _ := k.changeAuth(forget); !errors.Is(r.Err, Unready(FeatureRetiredNames)) || len(c.Retired()) > 0 {
		t.Errorf("0.8.0 would not have answered %v, or stored %v", r.Err, c.Retired())
	}
	k.finishUpgrade(Features())
	step("TenantClose", "reused")
	c = (*auth.Copy)(nil).With(users.Since(0, false))
	for _, name := range []string{"gone", "halfway", "reused"} {
		if c.RetiredName(name) == nil {
			t.Errorf("after the upgrade from 0.8.0, %s is not retired", name)
		}
	}
}
