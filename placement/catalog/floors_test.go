package catalog

import (
	"errors"
	"testing"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/authpb"
	"google.golang.org/protobuf/proto"
)

// TestTenantFloors follows a namespace of 0.5.0 through the upgrade, a placement recovery and its deletion.
func TestTenantFloors(t *testing.T) {
	prefix := []byte("/u/")
	users, err := auth.FromEtcd(true, 1, []*authpb.User{{Name: []byte("u")}}, nil)
	if err != nil {
		t.Fatal(err)
	}
	k := New(Bootstrap{Auth: users})
	change := func(method string, req proto.Message) error {
		b, _ := proto.Marshal(req)
		r, _ := k.changeAuth(&pontoonpb.AuthCommand{Method: method, Request: b, Caller: &pontoonpb.AuthCaller{Internal: true}})
		return r.Err
	}
	k.finishUpgrade([]string{FeatureAuth, FeatureNamespaces})
	if err := change("NamespaceSet", &pontoonpb.NamespaceSetRequest{User: "u", Prefix: prefix}); err != nil || users.Tenant(prefix) != nil {
		t.Fatalf("a namespace during the upgrade: %v, with the record %v", err, users.Tenant(prefix))
	}
	if err := change("TenantAdd", &pontoonpb.TenantAddCommand{Name: "t", Prefix: []byte("/t/")}); !errors.Is(err, Unready(FeatureTenants)) {
		t.Errorf("a tenant during the upgrade: %v", err)
	}
	fence := users.Fence()
	k.finishUpgrade(Features())
	version := users.Version()
	if r, _ := k.compactTenant(&pontoonpb.TenantFloor{Prefix: prefix, Revision: 5}); r.Err != nil ||
		users.Version() != version || users.Fence() != fence || k.Floor() != NoFloor {
		t.Fatalf("a compaction: %v; auth version %d, fence %d, floor %d", r.Err, users.Version(), users.Fence(), k.Floor())
	}
	if got := k.FloorsSince(k.FloorsVersion()); got.Whole || len(got.Rows) > 0 {
		t.Errorf("a current copy gets %v", got)
	}
	lost := k.FloorsVersion() + 100
	k.Advance(k.Counters())
	if got := k.FloorsSince(lost); got.Version <= lost || !got.Whole || len(got.Rows) != 1 {
		t.Errorf("after a recovery, a copy of a lost version gets %v", got)
	}
	last, tenant := k.FloorsVersion(), users.Tenant(prefix)
	err = errors.Join(change("TenantClose", tenant), change("TenantRemove", tenant))
	if got := k.FloorsSince(last); err != nil || !got.Whole || len(got.Rows) > 0 {
		t.Errorf("after the deletion: %v, and a copy gets %v", err, got)
	}
}
