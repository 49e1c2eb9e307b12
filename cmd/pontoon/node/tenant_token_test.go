package node

import (
	"errors"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"github.com/golang-jwt/jwt/v5"
	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"
)

// TestOldTokenMissesSuccessor: another service signs a JWT with a large revision, and its tenant is deleted. The token
// opens nothing, and its name goes to no other customer.
func TestOldTokenMissesSuccessor(t *testing.T) {
	t.Parallel()
	secret := auth.NewTokenKey()
	w := startTenancy(t, nil, func(c *Config) {
		c.AuthToken = "jwt,sign-method=HS256,priv-key=" + writeTLSFile(t, filepath.Join(t.TempDir(), "key"), secret)
	})
	token := checked(jwt.NewWithClaims(jwt.SigningMethodHS256, jwt.MapClaims{"username": "blue", "revision": 1e6}).SignedString(secret))
	old := metadata.AppendToOutgoingContext(w.anonymous, rpctypes.TokenFieldNameGRPC, token)
	getJSON := func() int {
		body := strings.NewReader(`{"key": "aw=="}`)
		req := checked(http.NewRequestWithContext(w.anonymous, http.MethodPost, "http://"+w.Target()+"/v3/kv/range", body))
		req.Header.Set("Authorization", token)
		req.Close = true
		resp := checked(http.DefaultClient.Do(req))
		defer resp.Body.Close()
		return resp.StatusCode
	}
	tenants, leases := pontoonpb.NewTenantsClient(w), pb.NewLeaseClient(w)
	checked(tenants.TenantCreate(w.root, &pontoonpb.TenantCreateRequest{Name: "blue", Password: "first"}))
	open := w.watch(old, "k")
	if code := getJSON(); code != http.StatusOK {
		t.Fatalf("before the deletion, the JSON API answers %d", code)
	}

	checked(tenants.TenantDelete(w.root, &pontoonpb.TenantDeleteRequest{Tenant: "blue"}))
	if _, err := tenants.TenantCreate(w.root, &pontoonpb.TenantCreateRequest{Name: "blue", Prefix: []byte("/new/")}); err == nil {
		t.Fatal("another customer gets the name")
	}
	checked(tenants.TenantCreate(w.root, &pontoonpb.TenantCreateRequest{Name: "next", Password: "next"}))
	successor := w.login("next")
	checked(w.kv.Put(successor, putOf("k")))
	lease := checked(leases.LeaseGrant(successor, &pb.LeaseGrantRequest{TTL: 600})).ID

	errs := map[string]error{}
	_, errs["put"] = w.kv.Put(old, putOf("k"))
	_, errs["get"] = w.kv.Range(old, &pb.RangeRequest{Key: []byte("k")})
	_, errs["serializable get"] = w.kv.Range(old, &pb.RangeRequest{Key: []byte("k"), Serializable: true})
	_, errs["streamed get"] = checked(w.kv.RangeStream(old, &pb.RangeRequest{Key: []byte("k")})).Recv()
	_, errs["snapshot"] = checked(pb.NewMaintenanceClient(w).Snapshot(old, &pb.SnapshotRequest{})).Recv()
	renewals := checked(leases.LeaseKeepAlive(old))
	_ = renewals.Send(&pb.LeaseKeepAliveRequest{ID: lease})
	_, errs["keep-alive"] = renewals.Recv()
	for name, err := range errs {
		if !errors.Is(err, rpctypes.ErrGRPCAuthOldRevision) {
			t.Errorf("%s: got %v, want an outdated token", name, err)
		}
	}
	if code := getJSON(); code != http.StatusBadRequest {
		t.Errorf("the JSON API answers %d", code)
	}
	if resp, err := open.Recv(); err == nil && !resp.Canceled {
		t.Errorf("the open watch receives %v", resp)
	}
	again := checked(pb.NewWatchClient(w).Watch(old))
	_ = again.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("k")}}})
	if resp, err := again.Recv(); err == nil && !resp.Canceled {
		t.Errorf("a new watch receives %v", resp)
	}
}
