package api

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/api/guard"
	"github.com/pontoon-kv/pontoon/api/guard/guardtest"
	"github.com/pontoon-kv/pontoon/audit"
	"github.com/pontoon-kv/pontoon/internal/tenancy/namespace"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/prometheus/client_golang/prometheus"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/proto"
)

// addTenant enables auth, and adds a user whose role covers all keys, so that only its namespace confines it.
func addTenant(users *guardtest.Cluster, prefix string) {
	users.Grant("all", authpb.READWRITE, "\x00", "\x00")
	users.User("tenant", "all")
	users.Enable()
	moveTenant(users, prefix)
}

func moveTenant(users *guardtest.Cluster, prefix string) {
	if prefix == "" {
		users.Must("NamespaceRemove", &pontoonpb.NamespaceRemoveRequest{User: "tenant"})
		return
	}
	users.Must("NamespaceSet", &pontoonpb.NamespaceSetRequest{User: "tenant", Prefix: []byte(prefix)})
}

// certifiedTenant is the context of a call with the tenant's certificate.
func certifiedTenant() context.Context {
	chains := [][]*x509.Certificate{{{Subject: pkix.Name{CommonName: "tenant"}}}}
	return peer.NewContext(context.Background(), &peer.Peer{AuthInfo: credentials.TLSInfo{State: tls.ConnectionState{VerifiedChains: chains}}})
}

// TestStaleNamespace: a node that has missed a change learns of it from the range, and translates the request again. Until
// then, the request stays on the fast path. Node 4 has no replica.
func TestStaleNamespace(t *testing.T) {
	update := &pb.PutRequest{Key: []byte("k"), PrevKv: true}
	txn := &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: update}}}}
	for _, change := range [][2]string{{"a/", "a/"}, {"a/", "b/"}, {"", "b/"}, {"a/", ""}} {
		for name, req := range map[string]proto.Message{"Range": get("k"), "Put": update, "Txn": txn} {
			fastPathBubble(t, func(t *testing.T, c *fakeCluster) {
				n, leader, users := c.nodes[4], c.nodes[1], guardtest.New(t)
				store := users.Node()
				n.deps.Auth = &Auth{Store: store}
				fast := fastPathCalls(t, n, Config{CertAuth: true})["/etcdserverpb.KV/"+name]
				for _, prefix := range []string{"", "a/", "b/"} {
					n.put(t, prefix+"k", "in "+prefix)
				}
				addTenant(users, change[0])
				store.Follow()
				moveTenant(users, change[1])
				leader.Fence = users.Node().Follow().Fence()
				leader.OnWrite = func(r rangegroup.Request) error {
					if r.Auth < leader.Fence {
						return &ids.AuthOldError{Version: leader.Fence}
					}
					return nil
				}
				call := newCall(certifiedTenant(), t)
				if !fast.Begin(call, req) {
					t.Fatalf("%q: %s did not take the fast path", change, name)
				}
				a := <-call.answers
				if got := fmt.Sprint(a.resp); !strings.Contains(got, `key:"k"`) || !strings.Contains(got, `"in `+change[1]+`"`) {
					t.Errorf("%q: %s returned %v, %v", change, name, got, a.err)
				}
				if change[0] == change[1] && call.ran.Load() > map[string]int32{"Range": 1}[name] { // a batch of gets has one
					t.Errorf("%s needed %d goroutines", name, call.ran.Load())
				}
			})
		}
	}
}

// TestForwardedGetHidesItsPrefix: a tenant reads through node 4, which has no replica. Only the audit log has the full key.
func TestForwardedGetHidesItsPrefix(t *testing.T) {
	const prefix = "secret/"
	for _, audited := range []bool{false, true} {
		fastPathBubble(t, func(t *testing.T, c *fakeCluster) {
			n, users := c.nodes[4], guardtest.New(t)
			store := users.Node()
			n.deps.Auth = &Auth{Store: store}
			if audited {
				n.deps.Audit = openAuditLog(audit.Config{Reads: []string{prefix}, FS: vfs.NewMem(), Dir: "audit"})
				defer func() { _ = n.deps.Audit.Close() }()
			}
			fast := fastPathCalls(t, n, Config{CertAuth: true})[pb.KV_Range_FullMethodName]
			n.put(t, prefix+"k", "v")
			addTenant(users, prefix)
			store.Follow()
			in := newInterceptor(n.services, zap.NewNop(), newCallMetrics(prometheus.NewRegistry(), false))
			before := n.Calls(router.CallGets)

			call := newCall(certifiedTenant(), t)
			if fast.Begin(call, get("k")) == audited {
				t.Fatalf("audited %v: the get took the wrong path", audited)
			}
			if audited {
				info := &grpc.UnaryServerInfo{FullMethod: pb.KV_Range_FullMethodName}
				call.Answer(in.unary(call, get("k"), info, func(ctx context.Context, req any) (any, error) {
					return n.services.KV().Range(ctx, req.(*pb.RangeRequest))
				}))
			}
			a := <-call.answers
			resp, _ := a.resp.(*pb.RangeResponse)
			encoded, _ := proto.Marshal(resp)
			if len(resp.GetKvs()) != 1 || string(resp.Kvs[0].Key) != "k" || strings.Contains(string(encoded), prefix) {
				t.Errorf("audited %v: got %v, error %v", audited, resp, a.err)
			}
			if calls := n.Calls(router.CallGets) - before; calls != 1 {
				t.Errorf("audited %v: %d batches of gets, want 1", audited, calls)
			}
			if audited {
				records := (&auditReader{t: t, log: n.deps.Audit}).next()
				if len(records) != 1 || len(records[0].Keys) != 1 || records[0].Keys[0].Key != prefix+"k" {
					t.Errorf("recorded %+v", records)
				}
			}
		})
	}
}

// TestNamespacesFailClosed: neither a method without a translation rule nor a path without translation reaches a service.
func TestNamespacesFailClosed(t *testing.T) {
	g := runGuarded(t, func(c *Config, _ *ServerConfig) { c.CertAuth = true })
	addTenant(g.users, "a/")
	g.store.Follow()
	svc, ctx, rule := g.node.services, certifiedTenant(), guard.RuleOf(pb.KV_Range_FullMethodName)
	serve := func(context.Context, any) (any, error) { return nil, nil }
	callNew := func() error {
		req := svc.translate(ctx, get("k"))
		_, err := svc.serveTranslated(ctx, "/etcdserverpb.KV/New", rule, &req, serve)
		return err
	}
	if err := callNew(); !errors.Is(err, rpctypes.ErrGRPCPermissionDenied) {
		t.Errorf("a method without a rule: %v", err)
	}
	if _, err := svc.guard.Unary(ctx, rule, get("k"), serve); !errors.Is(err, namespace.ErrChanged) {
		t.Errorf("an untranslated request: %v", err)
	}
	if _, ok := svc.guard.PermitNow(ctx, rule, get("k")); ok || svc.guard.PermitWatch(ctx, []byte("k"), nil) == nil {
		t.Error("an untranslated watch or fast request was permitted")
	}
	moveTenant(g.users, "")
	if err := callNew(); err != nil {
		t.Errorf("a stale copy caused a denial: %v", err)
	}
}

// TestUnusedNamespacesAreFree: without a namespace, translation adds no allocation to those of the guard.
func TestUnusedNamespacesAreFree(t *testing.T) {
	bubble(t, 1, nil, func(c *fakeCluster) {
		n, users, ctx := c.nodes[1], guardtest.New(t), context.Background()
		store := users.Node()
		n.deps.Auth = &Auth{Store: store, Tokens: guardtest.Tokens(t)}
		svc, req, rule := n.open(t, Config{}), get("k"), guard.RuleOf(pb.KV_Range_FullMethodName)
		serve := func(context.Context, any) (any, error) { return nil, nil }
		check := func(when string, most float64) {
			got := testing.AllocsPerRun(100, func() {
				translated := svc.translate(ctx, req)
				if _, err := svc.serveTranslated(ctx, pb.KV_Range_FullMethodName, rule, &translated, serve); err != nil {
					t.Error(err)
				}
			})
			if base := testing.AllocsPerRun(100, func() { _, _ = svc.guard.Unary(ctx, rule, req, serve) }); got != base || got > most {
				t.Errorf("%s: %v allocations, of which %v are the guard's; want at most %v", when, got, base, most)
			}
		}
		check("without auth", 0)
		addTenant(users, "a/")
		store.Follow()
		moveTenant(users, "")
		ctx = metadata.NewIncomingContext(ctx, metadata.Pairs("token", first(n.deps.Auth.Tokens.Issue(store.Follow(), "tenant"))))
		check("with auth", 2)
	})
}

// TestLocateInNamespace: routing hints use the client's keys, and reveal no boundary outside its namespace.
func TestLocateInNamespace(t *testing.T) {
	bubble(t, 1, []string{"a", "n/m", "z"}, func(c *fakeCluster) {
		n, users := c.nodes[1], guardtest.New(t)
		store := users.Node()
		n.deps.Auth = &Auth{Store: store}
		svc := n.open(t, Config{CertAuth: true})
		addTenant(users, "n/")
		store.Follow()
		for key, want := range map[string]string{"b": "[,m)", "x": "[m,)"} {
			_, err := svc.ClientKV().Put(certifiedTenant(), put(key, ""))
			r := svc.locate(certifiedTenant(), get(key), 0)
			if got := fmt.Sprintf("[%s,%s)", r.GetStart(), r.GetEnd()); got != want || err != nil {
				t.Errorf("%s is in %s, want %s; error %v", key, got, want, err)
			}
		}
	})
}

// TestLargeListInNamespace: a list that is encoded in pieces is translated too.
func TestLargeListInNamespace(t *testing.T) {
	overBoth(t, func(t *testing.T) {
		g := runGuarded(t, func(c *Config, _ *ServerConfig) { c.FirstReadBytes = 1 << 10 })
		for i := range 10 {
			g.node.put(t, fmt.Sprint("a/", i), strings.Repeat("v", 100<<10))
		}
		addTenant(g.users, "a/")
		g.store.Follow()
		ctx, cancel := context.WithTimeout(metadata.AppendToOutgoingContext(t.Context(), g.signed(t, "tenant")...), time.Minute)
		defer cancel()
		resp, err := pb.NewKVClient(g.conn).Range(ctx, &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}})
		var keys []byte
		for _, kv := range resp.GetKvs() {
			keys = append(keys, kv.Key...)
		}
		if string(keys) != "0123456789" {
			t.Errorf("got the keys %q, error %v", keys, err)
		}
	})
}
