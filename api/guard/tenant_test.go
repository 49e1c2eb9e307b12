package guard

import (
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"testing"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/tenancy/namespace"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/proto"
)

var certifiedMember = auth.Identity{User: "u", Since: auth.Certified}

// copyWithTenant has a member of the tenant /t/ with one permission.
func copyWithTenant(created int64, kind authpb.Permission_Type, key string) *auth.Copy {
	prefix, permission := []byte("/t/"), &pontoonpb.AuthPermission{Type: int32(kind), Key: []byte(key), RangeEnd: []byte("/t0")}
	return (*auth.Copy)(nil).With(&pontoonpb.AuthDelta{
		State:   &pontoonpb.AuthState{Enabled: true, Version: 1},
		Users:   []*pontoonpb.AuthUser{{Name: "u", Namespace: prefix, Roles: []string{"r"}}},
		Roles:   []*pontoonpb.AuthRole{{Name: "r", Permissions: []*pontoonpb.AuthPermission{permission}}},
		Tenants: []*pontoonpb.AuthTenant{{Prefix: prefix, Created: created}},
	})
}

// TestStreamEndsWithTenant: a node that was partitioned goes straight from a tenant to its successor, whose user accepts
// the same certificate.
func TestStreamEndsWithTenant(t *testing.T) {
	stream := namespace.Prefix("/t/").Bind(t.Context(), nil)
	for _, created := range []int64{0, 0, 9} {
		err := checkBound(stream, copyWithTenant(created, authpb.READWRITE, "/t/"), certifiedMember)
		if errors.Is(err, namespace.ErrChanged) != (created != 0) {
			t.Errorf("with the tenant created at %d: %v", created, err)
		}
	}
}

func TestTenantCompactionNeedsAllKeys(t *testing.T) {
	for users, want := range map[*auth.Copy]bool{
		copyWithTenant(1, authpb.WRITE, "/t/"):      true,
		copyWithTenant(1, authpb.READ, "/t/"):       false,
		copyWithTenant(1, authpb.READWRITE, "/t/a"): false,
	} {
		if err := (&client{Identity: certifiedMember, copy: users}).may(&pb.CompactionRequest{}); (err == nil) != want {
			t.Errorf("with %v: %v", users.Role("r"), err)
		}
	}
}

// TestCertificateOfDeletedTenant: the old certificate is neither permitted nor counted as the user that has its name now.
func TestCertificateOfDeletedTenant(t *testing.T) {
	w := newWorld(t)
	w.Release = auth.Release08
	prefix := []byte("/t/")
	add, _ := proto.Marshal(&pontoonpb.TenantAddCommand{Name: "blue", Prefix: prefix})
	if _, err := w.store.Change(t.Context(), &pontoonpb.AuthCommand{
		Caller: &pontoonpb.AuthCaller{Internal: true}, Method: "TenantAdd", Request: add, Start: &pontoonpb.TenantStart{Prefix: prefix, Revision: 5},
	}); err != nil {
		t.Fatal(err)
	}
	w.Must("TenantClose", w.store.Copy().Tenant(prefix))
	w.Must("TenantRemove", w.store.Copy().Tenant(prefix))
	w.User("blue", "read")
	w.store.Follow()
	w.g.cfg.CertAuth = true
	for name, accepted := range map[string]bool{"blue": false, "both": true} {
		chains := [][]*x509.Certificate{{{Subject: pkix.Name{CommonName: name}}}}
		ctx := peer.NewContext(t.Context(), &peer.Peer{AuthInfo: credentials.TLSInfo{State: tls.ConnectionState{VerifiedChains: chains}}})
		stream := w.g.Watcher(ctx)
		for i, err := range []error{
			w.g.PermitWatch(ctx, []byte("a"), nil), stream.Access().Permit([]byte("a"), nil), stream.Access().Permit([]byte("a"), nil),
		} {
			if (err == nil) != accepted {
				t.Errorf("%s, check %d: %v", name, i, err)
			}
		}
		if got := w.g.User(ctx); (got == name) != accepted {
			t.Errorf("%s counts as %q", name, got)
		}
	}
}
