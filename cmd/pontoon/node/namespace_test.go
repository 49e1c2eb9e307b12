package node

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/url"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/audit"
	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/tenancy/namespace"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
)

// tenantRig is a node with the users root and tenant. The tenant's role covers all keys, so only a namespace confines it.
type tenantRig struct {
	*grpc.ClientConn
	kv           pb.KVClient
	config       Config
	anonymous    context.Context
	root, tenant context.Context // with their tokens
}

// startTenancy starts a node. clientTLS may be nil.
func startTenancy(t testing.TB, clientTLS *tls.Config, configure func(*Config)) *tenantRig {
	c, free := Default(), []url.URL{{Scheme: "http", Host: "127.0.0.1:0"}}
	c.FS, c.DataDir, c.CacheBytes, c.MemTableBytes, c.BcryptCost = vfs.NewMem(), t.TempDir(), 16<<20, 16<<20, 4
	c.ListenClientURLs, c.ListenPeerURLs = free, free
	configure(&c)
	c.SetInitialClusterFromSelf()
	n := start(t, c)
	ctx, cancel := context.WithTimeout(context.Background(), 4*time.Minute)
	t.Cleanup(cancel)
	users, self := n.Auth(), auth.AsNode(ctx)
	for _, name := range []string{"root", "tenant"} {
		all := &authpb.Permission{PermType: authpb.READWRITE, Key: []byte{0}, RangeEnd: []byte{0}}
		checked(users.UserAdd(self, &pb.AuthUserAddRequest{Name: name, Password: name}))
		checked(users.RoleAdd(self, &pb.AuthRoleAddRequest{Name: name}))
		checked(users.RoleGrantPermission(self, &pb.AuthRoleGrantPermissionRequest{Name: name, Perm: all}))
		checked(users.UserGrantRole(self, &pb.AuthUserGrantRoleRequest{User: name, Role: name}))
	}
	checked(users.AuthEnable(self, &pb.AuthEnableRequest{}))
	transport := insecure.NewCredentials()
	if clientTLS != nil {
		transport = credentials.NewTLS(clientTLS)
	}
	conn := checked(grpc.NewClient(n.ClientAddr(), grpc.WithTransportCredentials(transport)))
	t.Cleanup(func() { _ = conn.Close() })
	w := &tenantRig{ClientConn: conn, kv: pb.NewKVClient(conn), config: c, anonymous: ctx}
	w.root, w.tenant = w.login("root"), w.login("tenant")
	return w
}

func (w *tenantRig) login(user string) context.Context {
	resp := checked(pb.NewAuthClient(w).Authenticate(w.anonymous, &pb.AuthenticateRequest{Name: user, Password: user}))
	return metadata.AppendToOutgoingContext(w.anonymous, rpctypes.TokenFieldNameGRPC, resp.Token)
}

// move sets the tenant's namespace, or removes it if prefix is empty, and logs in again.
func (w *tenantRig) move(prefix string) {
	if api := pontoonpb.NewNamespacesClient(w); prefix == "" {
		checked(api.NamespaceRemove(w.root, &pontoonpb.NamespaceRemoveRequest{User: "tenant"}))
	} else {
		checked(api.NamespaceSet(w.root, &pontoonpb.NamespaceSetRequest{User: "tenant", Prefix: []byte(prefix), SameCustomer: true}))
	}
	w.tenant = w.login("tenant")
}

func (w *tenantRig) watch(ctx context.Context, key string) pb.Watch_WatchClient {
	s := checked(pb.NewWatchClient(w).Watch(ctx))
	_ = s.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte(key)}}})
	checked(s.Recv())
	return s
}

// TestNamespaceChange: setting, changing and removing a namespace each end the user's tokens, streams and campaigns.
func TestNamespaceChange(t *testing.T) {
	t.Parallel()
	ca := newCA(t, "ca", 30)
	server, client, roots := ca.node("n1"), ca.node("tenant"), x509.NewCertPool()
	roots.AddCert(ca.cert)
	clientTLS := &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{checked(tls.LoadX509KeyPair(client.file, client.keyFile))}}
	for _, identity := range []string{"token", "jwt", "certificate"} {
		t.Run(identity, func(t *testing.T) {
			w := startTenancy(t, clientTLS, func(c *Config) {
				c.ListenClientURLs = mustURL(t, "https://127.0.0.1:0")
				c.ClientTLS.CertFile, c.ClientTLS.KeyFile, c.ClientTLS.TrustedCAFile = server.file, server.keyFile, ca.file
				c.ClientTLS.ClientCertAuth = true
				if identity == "jwt" {
					c.AuthToken = "jwt,sign-method=HS256,priv-key=" + writeTLSFile(t, filepath.Join(t.TempDir(), "key"), auth.NewTokenKey())
				}
			})
			for _, change := range [][2]string{{"", "a/"}, {"a/", "b/"}, {"b/", ""}} {
				ctx, want := w.tenant, rpctypes.ErrGRPCAuthOldRevision
				if identity == "certificate" {
					ctx, want = w.anonymous, nil
				}
				w.checkStreamsEnd(ctx, t, change[0], change[1])
				if _, err := w.kv.Put(ctx, putOf("after")); !errors.Is(err, want) {
					t.Errorf("%q: a put with the old credentials: %v, want %v", change, err, want)
				}
				if n := checked(w.kv.Range(w.root, &pb.RangeRequest{Key: []byte(change[1] + "after")})).Count; (n == 1) != (want == nil) {
					t.Errorf("%q: it wrote %d keys in the new namespace", change, n)
				}
			}
		})
	}
}

func (w *tenantRig) checkStreamsEnd(ctx context.Context, t *testing.T, from, to string) {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	leases := pb.NewLeaseClient(w)
	lease := checked(leases.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 600})).ID
	renewals := checked(leases.LeaseKeepAlive(ctx))
	renew := func() error {
		_ = renewals.Send(&pb.LeaseKeepAliveRequest{ID: lease}) // Recv returns the error
		_, err := renewals.Recv()
		return err
	}
	checked(w.kv.Put(ctx, putOf("vote/rival")))
	key := fmt.Sprintf("vote/%x", lease)
	own, roots, campaign := w.watch(ctx, key), w.watch(w.root, from+key), make(chan error, 1)
	go func() {
		req := &pontoonpb.CampaignRequest{Name: []byte("vote"), Lease: lease}
		campaign <- w.Invoke(ctx, "/v3electionpb.Election/Campaign", req, &pontoonpb.CampaignResponse{})
	}()
	if a, b := checked(own.Recv()).Events[0].Kv.Key, checked(roots.Recv()).Events[0].Kv.Key; string(a) != key || string(b) != from+key {
		t.Errorf("in %q, the tenant sees an event of %q, and root sees %q", from, a, b)
	}
	if err := renew(); err != nil {
		t.Fatal(err)
	}

	w.move(to)
	checked(w.kv.Put(w.root, putOf(from+key)))
	checked(roots.Recv())
	if resp, err := own.Recv(); !errors.Is(err, namespace.ErrWatchesEnded) {
		t.Fatalf("from %q to %q: the watch got %v, %v", from, to, resp, err)
	}
	if err := renew(); !errors.Is(err, namespace.ErrChanged) {
		t.Errorf("from %q to %q: the keep-alive stream got %v", from, to, err)
	}
	if err := <-campaign; err == nil || ctx.Err() != nil {
		t.Errorf("from %q to %q: the campaign ended with %v", from, to, err)
	}
}

// TestNamespaceAudit: the audit log has full keys, whichever path serves a call.
func TestNamespaceAudit(t *testing.T) {
	t.Parallel()
	w := startTenancy(t, nil, func(c *Config) { c.FS, c.Audit = nil, audit.Writes })
	w.move("a/")
	checked(w.kv.Put(w.tenant, putOf("k")))
	checked(w.kv.DeleteRange(w.tenant, &pb.DeleteRangeRequest{Key: []byte("k")}))
	held := &pontoonpb.LockResponse{}
	if err := w.Invoke(w.tenant, "/v3lockpb.Lock/Lock", &pontoonpb.LockRequest{Name: []byte("l")}, held); err != nil {
		t.Fatal(err)
	}
	for !strings.Contains(auditText(t, &w.config), "Lock/Lock") && w.root.Err() == nil {
		time.Sleep(20 * time.Millisecond)
	}
	want := fmt.Sprintf("KV/Put a/k\nKV/DeleteRange a/k\nLock/Lock a/%s\n", held.Key)
	if got := auditText(t, &w.config); !strings.HasSuffix(got, want) || !strings.Contains(got, "NamespaceSet a/") {
		t.Errorf("the log has\n%swant NamespaceSet, and then\n%s", got, want)
	}
}
