package catalog

import (
	"errors"
	"testing"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

// TestBeginWithUsers begins a cluster with users, which its records have.
func TestBeginWithUsers(t *testing.T) {
	root := &authpb.User{Name: []byte("root"), Roles: []string{"root"}}
	users, err := auth.FromEtcd(true, 7, []*authpb.User{root}, nil)
	if err != nil {
		t.Fatal(err)
	}
	l := NewLoader()
	for _, r := range New(Bootstrap{Auth: users}).Records() {
		if err := l.Add(r.Key, r.Value); err != nil {
			t.Fatal(err)
		}
	}
	loaded := l.Catalog().Auth()
	if !loaded.Enabled() || loaded.Revision() != 7 || len(loaded.Since(0, false).GetUsers()) != 1 {
		t.Errorf("the cluster begins with %v", loaded.Since(0, false))
	}
}

func changeUsers(t *testing.T, k *Catalog, method string, request proto.Message) (Result, []Record) {
	t.Helper()
	b, err := proto.Marshal(request)
	if err != nil {
		t.Fatal(err)
	}
	return k.Apply(&pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_Auth{
		Auth: &pontoonpb.AuthCommand{Method: method, Request: b}}})
}

// TestBuiltInRolesNeedUpgrade: a replica of an earlier release would reject the grant of a built-in role.
func TestBuiltInRolesNeedUpgrade(t *testing.T) {
	for feature, role := range map[string]string{FeatureViewer: auth.ViewerRole, FeatureOperator: auth.OperatorRole} {
		k := New(Bootstrap{})
		k.finishUpgrade(lacking([]string{feature}, Features()))
		changeUsers(t, k, "UserAdd", &pb.AuthUserAddRequest{Name: "u"})
		grant := &pb.AuthUserGrantRoleRequest{User: "u", Role: role}
		if r, records := changeUsers(t, k, "UserGrantRole", grant); r.Err == nil || len(records) > 0 {
			t.Errorf("%s during the upgrade: %v, %d records", role, r.Err, len(records))
		}
		k.finishUpgrade(Features())
		if r, _ := changeUsers(t, k, "UserGrantRole", grant); r.Err != nil {
			t.Errorf("%s after the upgrade: %v", role, r.Err)
		}
	}
}

// TestNamespacesNeedUpgrade: 0.4.0 would serve the user without translating its keys.
func TestNamespacesNeedUpgrade(t *testing.T) {
	k := New(Bootstrap{})
	k.finishUpgrade([]string{FeatureAuth})
	set := &pontoonpb.NamespaceSetRequest{User: "nobody", Prefix: []byte("/n/"), Preview: true}
	if r, _ := changeUsers(t, k, "NamespaceSet", set); !errors.Is(r.Err, Unready(FeatureNamespaces)) {
		t.Errorf("during the upgrade: %v", r.Err)
	}
	k.finishUpgrade(Features())
	if r, _ := changeUsers(t, k, "NamespaceSet", set); !errors.Is(r.Err, rpctypes.ErrGRPCUserNotFound) {
		t.Errorf("after the upgrade: %v", r.Err)
	}
}
