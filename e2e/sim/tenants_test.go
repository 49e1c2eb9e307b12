package sim

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// tenantRig is a cluster with auth, and with more nodes than replicas. The user u0 has a role for all keys.
type tenantRig struct {
	*Cluster
	ports *clientPorts
	root  context.Context
}

func withTenants(t *testing.T, retention time.Duration, test func(*testing.T, *tenantRig), options ...func(*node.Config)) {
	bubble(t, func(t *testing.T) {
		r := &tenantRig{ports: &clientPorts{byNode: map[int]clientPort{}}}
		t.Cleanup(r.ports.close)
		r.Cluster = New(t, Options{Seed: 1, Nodes: 4, Splits: -1, Configure: func(i int, cfg *node.Config) {
			cfg.BcryptCost, cfg.AuthTokenTTL = 4, 24*3600
			if retention > 0 {
				cfg.AutoCompaction = node.AutoCompaction{Mode: "periodic", Period: retention}
			}
			manualPlacement(i, cfg)
			r.ports.listen(i, cfg)
			for _, option := range options {
				option(cfg)
			}
		}})
		r.Eventually(10*time.Second, "the split", func() error { return r.Split(1, "/blue/m") })
		r.addWorkers(1)
		time.Sleep(3 * time.Second)
		r.root = r.logIn(1, "root", "r")
		test(t, r)
	})
}

func (e endpoint) tenants() pontoonpb.TenantsClient { return pontoonpb.NewTenantsClient(e) }

func (r *tenantRig) at(i int) endpoint { return endpoint{r.Node(i), r.ports} }

func (r *tenantRig) logIn(i int, user, password string) context.Context {
	r.t.Helper()
	resp, err := pb.NewAuthClient(r.at(i)).Authenticate(context.Background(), &pb.AuthenticateRequest{Name: user, Password: password})
	r.must(err)
	return withToken(context.Background(), resp.Token)
}

// create returns the context of the user of a new or revived tenant.
func (r *tenantRig) create(i int, name string, bytes int64) context.Context {
	r.t.Helper()
	req := &pontoonpb.TenantCreateRequest{Name: name, Password: "p", SameCustomer: true, Limits: &pontoonpb.TenantLimits{Bytes: bytes}}
	r.must(errorOf(r.at(i).tenants().TenantCreate(r.root, req)))
	return r.logIn(i, name, "p")
}

func (r *tenantRig) remove(i int, name string) {
	r.t.Helper()
	r.Eventually(time.Minute, "the deletion", func() error {
		return errorOf(r.at(i).tenants().TenantDelete(r.root, &pontoonpb.TenantDeleteRequest{Tenant: name}))
	})
}

// write puts a value in both ranges of the tenant blue, and returns the revision.
func (r *tenantRig) write(ctx context.Context, i int, value string) int64 {
	r.t.Helper()
	resp, err := r.at(i).kv().Txn(ctx, tenantPuts(value))
	r.must(err)
	return resp.Header.Revision
}

func tenantPuts(value string) *pb.TxnRequest {
	ops := leasedPuts(0, "a", "z")
	for _, op := range ops {
		op.GetRequestPut().Value = []byte(value)
	}
	return &pb.TxnRequest{Success: ops}
}

func (r *tenantRig) compact(ctx context.Context, i int, revision int64) error {
	return errorOf(r.at(i).kv().Compact(ctx, &pb.CompactionRequest{Revision: revision, Physical: true}))
}

func tenantList(revision int64, serializable bool) *pb.RangeRequest {
	return &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}, Revision: revision, Serializable: serializable}
}

// pastReads are the ways to read history. Only the first is serializable.
var pastReads = []string{"serializable", "get", "list", "stream", "txn", "writing txn", "watch"}

// readPast returns the versions that one of pastReads shows, including previous ones. A watch waits for events.
func (e endpoint) readPast(ctx context.Context, how string, revision int64) ([]*mvccpb.KeyValue, error) {
	req := tenantList(revision, how == "serializable")
	switch how {
	case "get":
		req.Key, req.RangeEnd = []byte("a"), nil
	case "stream":
		resp, err := e.rangeStream(ctx, req)
		return resp.GetKvs(), err
	case "txn", "writing txn":
		nested := &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: req}}}}
		txn := &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestTxn{RequestTxn: nested}}}}
		if how == "writing txn" {
			txn.Failure = leasedPuts(0, "a")
		}
		resp, err := e.kv().Txn(ctx, txn)
		if err != nil {
			return nil, err
		}
		return resp.Responses[0].GetResponseTxn().Responses[0].GetResponseRange().Kvs, nil
	case "watch":
		return atPort(ctx, e, func(ctx context.Context, p clientPort) ([]*mvccpb.KeyValue, error) {
			return p.firstEvents(ctx, revision)
		})
	}
	resp, err := e.kv().Range(ctx, req)
	return resp.GetKvs(), err
}

func (p clientPort) firstEvents(ctx context.Context, revision int64) (kvs []*mvccpb.KeyValue, err error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	stream, err := pb.NewWatchClient(p.conn).Watch(ctx)
	if err != nil {
		return nil, err
	}
	all := &pb.WatchCreateRequest{RangeEnd: []byte{0}, StartRevision: revision, PrevKv: true}
	_ = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: all}}) // Recv returns the error
	for len(kvs) == 0 {
		resp, err := stream.Recv()
		switch {
		case err != nil:
			return nil, err
		case resp.CompactRevision != 0:
			return nil, rpctypes.ErrGRPCCompacted
		case resp.Canceled:
			return nil, errors.New(resp.CancelReason)
		}
		for _, ev := range resp.Events {
			if kvs = append(kvs, ev.Kv); ev.PrevKv != nil {
				kvs = append(kvs, ev.PrevKv)
			}
		}
	}
	return kvs, nil
}

// expect reads in every way through every running node. want is the only value, or "compacted".
func (r *tenantRig) expect(ctx context.Context, revision int64, want string) {
	r.t.Helper()
	for _, n := range slices.DeleteFunc(slices.Clone(r.all()), func(n *Node) bool { return !n.Up() }) {
		for _, how := range slices.Backward(pastReads) {
			kvs, err := r.at(n.index).readPast(ctx, how, revision)
			wrong := slices.ContainsFunc(kvs, func(kv *mvccpb.KeyValue) bool { return string(kv.Value) != want })
			if want == "compacted" && !same(err, rpctypes.ErrGRPCCompacted) ||
				want != "compacted" && (err != nil || wrong || len(kvs) == 0 && revision != 1) {
				r.t.Errorf("node %d: %s at revision %d: %v, %v; want %s", n.index, how, revision, kvs, err, want)
			}
		}
	}
}

func TestTenantStart(t *testing.T) {
	withTenants(t, 0, func(t *testing.T, r *tenantRig) {
		green := r.create(1, "green", 0)
		kept, old := r.write(green, 1, "green"), r.write(r.create(2, "blue", 0), 2, "old")
		r.remove(3, "blue")
		deleted, err := r.at(3).kv().Range(r.root, tenantList(0, false))
		r.must(err)
		blue := r.create(4, "blue", 0)
		r.expect(blue, r.write(blue, 1, "new"), "new")
		r.expect(blue, 1, "new")
		for revision := old; revision <= deleted.Header.Revision+1; revision++ {
			r.expect(blue, revision, "compacted")
		}
		r.expect(green, kept, "green")
	})
}

// TestTenantOfNamespaceCommands: a tenant whose only user is replaced keeps its history, but only for the same customer.
func TestTenantOfNamespaceCommands(t *testing.T) {
	withTenants(t, 0, func(t *testing.T, r *tenantRig) {
		users, namespaces := pb.NewAuthClient(r.at(2)), pontoonpb.NewNamespacesClient(r.at(4))
		u0, err := users.UserGet(r.root, &pb.AuthUserGetRequest{Name: "u0"})
		r.must(err)
		r.must(errorOf(namespaces.NamespaceSet(r.root, &pontoonpb.NamespaceSetRequest{User: "u0", Prefix: []byte("/blue/")})))
		old := r.write(r.logIn(1, "u0", "p"), 1, "old")
		r.must(errorOf(users.UserDelete(r.root, &pb.AuthUserDeleteRequest{Name: "u0"})))
		if _, err := users.UserAdd(r.root, &pb.AuthUserAddRequest{Name: "u0", Password: "p"}); !strings.Contains(fmt.Sprint(err), "retired") {
			t.Errorf("adding the user again: %v", err)
		}
		r.must(errorOf(users.UserAdd(r.root, &pb.AuthUserAddRequest{Name: "next", Password: "p"})))
		r.must(errorOf(users.UserGrantRole(r.root, &pb.AuthUserGrantRoleRequest{User: "next", Role: u0.Roles[0]})))
		set := &pontoonpb.NamespaceSetRequest{User: "next", Prefix: []byte("/blue/")}
		if _, err := namespaces.NamespaceSet(r.root, set); !strings.Contains(fmt.Sprint(err), "--same-customer") {
			t.Errorf("giving the prefix to another user: %v", err)
		}
		set.SameCustomer = true
		r.must(errorOf(namespaces.NamespaceSet(r.root, set)))
		r.expect(r.logIn(1, "next", "p"), old, "old")
	})
}

// TestTenantInheritsNoLease: the leases of a namespace that was removed by hand block only its own prefix.
func TestTenantInheritsNoLease(t *testing.T) {
	withTenants(t, 0, func(t *testing.T, r *tenantRig) {
		set := &pontoonpb.NamespaceSetRequest{User: "u0", Prefix: []byte("/blue/")}
		r.must(errorOf(pontoonpb.NewNamespacesClient(r.at(1)).NamespaceSet(r.root, set)))
		r.must(errorOf(r.at(1).lease().LeaseGrant(r.logIn(1, "u0", "p"), &pb.LeaseGrantRequest{ID: 7, TTL: 3600})))
		users := pb.NewAuthClient(r.at(1))
		r.must(errorOf(users.UserDelete(r.root, &pb.AuthUserDeleteRequest{Name: "u0"})))
		// This ends the tenant without revoking its leases.
		r.must(errorOf(users.AuthDisable(r.root, &pb.AuthDisableRequest{})))
		r.must(errorOf(users.AuthEnable(t.Context(), &pb.AuthEnableRequest{})))
		r.root = r.logIn(1, "root", "r")
		r.must(errorOf(r.at(4).tenants().TenantForget(r.root, &pontoonpb.TenantForgetRequest{Tenant: "/blue/"})))
		_, err := r.at(4).tenants().TenantCreate(r.root, &pontoonpb.TenantCreateRequest{Name: "blue"})
		if !strings.Contains(fmt.Sprint(err), "still has leases") {
			t.Fatalf("creating a tenant over a lease: %v", err)
		}
		r.create(4, "green", 0)
		r.must(errorOf(r.at(1).lease().LeaseRevoke(r.root, &pb.LeaseRevokeRequest{ID: 7})))
		r.create(4, "blue", 0)
	})
}

// TestTenantInClosedPrefix: a fence or an adoption of several tenants rejects commands before they change anything.
func TestTenantInClosedPrefix(t *testing.T) {
	withTenants(t, 0, func(t *testing.T, r *tenantRig) {
		set := func(name string, value any) {
			data, err := json.Marshal(value)
			r.must(err)
			r.must(errorOf(r.at(1).admin().SettingPut(r.root, &pontoonpb.SettingRecord{Name: name, Value: data})))
		}
		for _, name := range []string{"blue", "green", "red"} {
			r.write(r.create(1, name, 0), 1, name)
		}
		set(gate.FenceSetting+"b", gate.Fence{Spans: []gate.Span{gate.Prefix("/b")}})
		set(gate.ClosedSetting+"g", []gate.Span{gate.Prefix("/g")})
		set(gate.FenceSetting+"red", gate.Fence{Spans: []gate.Span{gate.Prefix("/red/")}})
		for _, name := range []string{"blue", "green"} {
			for _, err := range []error{
				errorOf(r.at(4).tenants().TenantDelete(r.root, &pontoonpb.TenantDeleteRequest{Tenant: name})),
				errorOf(r.at(4).tenants().TenantCreate(r.root, &pontoonpb.TenantCreateRequest{Name: name + "2"})),
			} {
				if !strings.Contains(fmt.Sprint(err), "keys under") {
					t.Errorf("%s: got %v, want a rejection", name, err)
				}
			}
			r.logIn(1, name, "p") // a deletion begins with the users
		}
		r.remove(4, "red") // with its own fence
		r.write(r.create(4, "red", 0), 4, "new")
	})
}

// TestTenantStaleReplica: nodes know the new tenant, but their replicas still have the keys of the old one.
func TestTenantStaleReplica(t *testing.T) {
	withTenants(t, 0, func(t *testing.T, r *tenantRig) {
		leader, get := r.Leader(ids.FirstUserRange), &pb.RangeRequest{Key: []byte("a"), Serializable: true}
		holders := r.holders(leader, "/blue/a")
		stale := holders[slices.IndexFunc(holders, func(i int) bool { return i != leader })]
		blue := r.create(leader, "blue", 0)
		r.write(blue, stale, "old")
		r.must(errorOf(r.at(stale).kv().Range(blue, get)))
		r.net.MuteRange(r.Node(leader).id, r.Node(stale).id, ids.FirstUserRange)
		r.remove(leader, "blue")
		blue = r.create(leader, "blue", 0)
		if resp, _ := r.at(stale).kv().Range(blue, get); len(resp.GetKvs()) > 0 {
			t.Errorf("the new tenant reads %v", resp.Kvs)
		}
		r.net.MuteRange(r.Node(leader).id, r.Node(stale).id, 0)
		r.write(blue, stale, "new")
		time.Sleep(15 * time.Second)
		r.must(errorOf(r.at(stale).kv().Range(blue, get)))
		r.Isolate(stale)
		time.Sleep(10 * time.Second)
		if resp, err := r.at(stale).kv().Range(blue, get); len(resp.GetKvs()) != 1 {
			t.Errorf("an isolated node that has caught up: %v, %v", resp, err)
		}
	})
}

func TestTenantFloor(t *testing.T) {
	withTenants(t, 0, func(t *testing.T, r *tenantRig) {
		blue, green := r.create(1, "blue", 0), r.create(1, "green", 0)
		kept := r.write(green, 1, "green")
		r.write(blue, 1, "first")
		for _, how := range pastReads[1:] { // each must learn of the compaction by itself
			last := r.write(blue, 1, "v")
			r.must(r.compact(blue, 2, last))
			if kvs, err := r.at(4).readPast(blue, how, last-1); !same(err, rpctypes.ErrGRPCCompacted) {
				t.Errorf("%s below the floor: %v, %v", how, kvs, err)
			}
		}
		last := r.write(blue, 1, "last")
		r.must(r.compact(blue, 3, last))
		if again, future := r.compact(blue, 1, last), r.compact(blue, 1, last+1); !same(again, rpctypes.ErrGRPCCompacted) ||
			!same(future, rpctypes.ErrGRPCFutureRev) {
			t.Errorf("a repeated compaction: %v; one of a future revision: %v", again, future)
		}
		untaken := []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: tenantList(last-1, false)}}}
		r.must(errorOf(r.at(4).kv().Txn(blue, &pb.TxnRequest{Failure: untaken})))
		r.must(errorOf(r.at(4).kv().Range(r.root, tenantList(last-1, false))))
		sequencer := r.Sequencer()
		for _, fault := range []func(int){func(int) {}, r.PowerOff, r.Restart} {
			fault(sequencer)
			time.Sleep(15 * time.Second)
			r.expect(blue, 1, "compacted")
			r.expect(blue, last-1, "compacted")
			r.expect(blue, last, "last") // without previous versions
			r.expect(green, kept, "green")
		}
	})
}

// TestTenantDeleteInterrupted stops a node at every stage of a deletion, and of a cross-range write of the tenant. Another
// node finishes the deletion and reuses the name. Whatever the first node does afterwards must not affect the new tenant.
func TestTenantDeleteInterrupted(t *testing.T) {
	withTenants(t, 0, func(t *testing.T, r *tenantRig) {
		holders := r.holders(1, "/blue/a")
		slow := 1 + slices.IndexFunc(r.all(), func(n *Node) bool { return !slices.Contains(holders, n.index) })
		other := holders[0]
		begin := func(value string) context.Context {
			blue := r.create(other, "blue", 1<<20)
			r.write(blue, other, value)
			r.must(errorOf(r.at(other).lease().LeaseGrant(blue, &pb.LeaseGrantRequest{ID: 7, TTL: 3600})))
			return blue
		}
		blue := begin("first")
		for round, finished := 0, false; !finished; round++ {
			list, err := r.at(other).tenants().TenantList(r.root, &pontoonpb.TenantListRequest{})
			r.must(err)
			r.SlowNetwork(slow, 5*time.Millisecond)
			old, done := blue, make(chan error, 2)
			go func() { done <- errorOf(r.at(slow).kv().Txn(old, tenantPuts("late"))) }()
			go func() {
				req := &pontoonpb.TenantDeleteRequest{Tenant: "blue", Previewed: list.Tenants[0].Tenant}
				done <- errorOf(r.at(slow).tenants().TenantDelete(r.root, req))
			}()
			time.Sleep(time.Duration(round) * 4 * time.Millisecond)
			finished = len(done) == 2
			stop, resume := r.Suspend, r.Resume
			if round%3 == 2 {
				stop, resume = r.Kill, r.Restart
			}
			stop(slow)
			r.remove(other, "blue")
			value := fmt.Sprint("round ", round)
			blue = begin(value)
			resume(slow)
			r.Logf("round %d: the interrupted calls: %v, %v", round, <-done, <-done)
			r.AwaitReady(ProgressWithin)
			kvs, err := r.at(other).readPast(blue, "list", 0)
			list, listErr := r.at(other).tenants().TenantList(r.root, &pontoonpb.TenantListRequest{Tenant: "blue", Usage: true})
			r.must(cmp.Or(err, listErr))
			if row := list.Tenants[0]; strings.Count(fmt.Sprint(kvs), value) != 2 || row.Leases != 1 || row.Limits.GetBytes() == 0 {
				t.Fatalf("round %d: the new tenant has %v, and is %v", round, kvs, list)
			}
		}
	})
}

// A deletion cannot finish while one of the tenant's ranges has no quorum. It must say so, and keep the name taken.
// Tenants in other ranges are unaffected.
func TestTenantDeleteWithoutQuorum(t *testing.T) {
	withTenants(t, 0, func(t *testing.T, r *tenantRig) {
		r.write(r.create(1, "blue", 0), 1, "old")
		r.muteAll(ids.FirstUserRange) // it has the keys below /blue/m
		if resp, err := r.at(2).tenants().TenantDelete(r.root, &pontoonpb.TenantDeleteRequest{Tenant: "blue"}); err == nil {
			t.Fatalf("the deletion has succeeded without quorum: %v", resp)
		}
		_, err := r.at(3).tenants().TenantCreate(r.root, &pontoonpb.TenantCreateRequest{Name: "blue", Password: "p"})
		if !strings.Contains(fmt.Sprint(err), "tenant delete") {
			t.Errorf("reusing the name: got %v, want the advice to finish the deletion", err)
		}
		for _, n := range r.all() {
			green := r.create(n.index, "green", 0)
			r.must(r.compact(green, n.index, r.write(green, n.index, "v")))
			r.remove(n.index, "green")
		}
		r.muteAll(0)
		r.remove(4, "blue")
		if kvs, err := r.at(1).readPast(r.create(1, "blue", 0), "list", 0); err != nil || len(kvs) > 0 {
			t.Errorf("the new tenant has %v, error %v", kvs, err)
		}
	})
}

// A --max-txn-ops that allows an adoption also allows deleting its state, and that of other tenants stays.
func TestDeleteAdoptedTenantWithFewTxnOps(t *testing.T) {
	withTenants(t, 0, func(t *testing.T, r *tenantRig) {
		kv, state := r.at(4).kv(), []string{"alive/%s", "lease/%s/1", "owner/%s", "record/%s", "tenants/%s"}
		for _, name := range []string{"blue", "blue2"} {
			r.create(1, name, 0)
			record := fmt.Appendf(nil, `{"name": %q, "as": "/%[1]s/", "phase": "done"}`, name)
			for _, key := range state {
				r.must(errorOf(kv.Put(r.root, &pb.PutRequest{Key: fmt.Appendf(nil, gate.StatePrefix+key, name), Value: record})))
			}
		}
		r.remove(4, "blue")
		span := gate.Prefix(gate.StatePrefix)
		resp, err := kv.Range(r.root, &pb.RangeRequest{Key: span.Start, RangeEnd: span.End, KeysOnly: true})
		r.must(err)
		var got, want []string
		for _, kv := range resp.Kvs {
			got = append(got, string(kv.Key))
		}
		for _, key := range state {
			want = append(want, fmt.Sprintf(gate.StatePrefix+key, "blue2"))
		}
		if !slices.Equal(got, want) {
			t.Errorf("got the keys %q, want %q", got, want)
		}
	}, func(cfg *node.Config) { cfg.MaxTxnOps = 3 })
}
