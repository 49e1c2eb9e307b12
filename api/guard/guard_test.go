package guard

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/api/guard/guardtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"
)

// world has users and roles, and the guard of one node.
type world struct {
	*guardtest.Cluster
	t     *testing.T
	store *guardtest.Node
	g     *Guard
	held  heldLeases
}

// heldLeases has the keys of leases.
type heldLeases map[int64][]string

func (h heldLeases) Permitted(
	ctx context.Context, id int64, check func(ids.Span) error,
) (reach any, refusal, err error) {
	if !IsNode(ctx) {
		return nil, nil, errors.New("the client itself looks up a lease")
	}
	for _, key := range h[id] {
		if err := check(ids.UserSpan([]byte(key), nil)); err != nil {
			return nil, err, nil
		}
	}
	return id, nil, nil
}

func (h heldLeases) AllPermitted(ctx context.Context, check func(ids.Span) error) (refusal, err error) {
	for id := range h {
		if _, refusal, err = h.Permitted(ctx, id, check); refusal != nil || err != nil {
			break
		}
	}
	return refusal, err
}

// newWorld has these users, whose passwords are their names:
//
//	reader  reads [a, c)
//	writer  writes [a, c)
//	both    does both, by a role for each
//	one     reads key a
//	root    has role root
func newWorld(t *testing.T) *world {
	w := &world{Cluster: guardtest.New(t), t: t, held: heldLeases{}}
	w.Grant("read", authpb.Permission_READ, "a", "c")
	w.Grant("write", authpb.Permission_WRITE, "a", "c")
	w.Grant("one", authpb.Permission_READ, "a", "")
	w.User("reader", "read")
	w.User("writer", "write")
	w.User("both", "read", "write")
	w.User("one", "one")
	w.Enable()
	w.store = w.Node()
	w.store.Follow()
	w.g = w.guard(w.store)
	return w
}

// guard returns the guard of another node.
func (w *world) guard(store *guardtest.Node) *Guard {
	g := New(Config{
		Store: store, Tokens: guardtest.Tokens(w.t), Leases: w.held, Limits: eval.DefaultLimits,
		Timeout: 5 * time.Second,
	})
	w.t.Cleanup(g.Close)
	return g
}

// as returns the context of a user's request; "" is a client without identity.
func (w *world) as(user string) context.Context {
	ctx := w.t.Context()
	if user == "" {
		return ctx
	}
	token, err := w.g.cfg.Tokens.Issue(w.store.Follow(), user)
	if err != nil {
		w.t.Fatal(err)
	}
	return metadata.NewIncomingContext(ctx, metadata.Pairs("token", token))
}

// ask makes a request to a service that answers "served".
func (w *world) ask(g *Guard, ctx context.Context, method string, req any) error {
	resp, err := g.Unary(ctx, RuleOf(method), req, func(ctx context.Context, _ any) (any, error) {
		return "served", g.Checked(ctx)
	})
	if err == nil && resp != "served" {
		w.t.Errorf("%s: the answer %v is not the service's", method, resp)
	}
	return err
}

func rangeOf(k, end string) *pb.RangeRequest {
	return &pb.RangeRequest{Key: []byte(k), RangeEnd: []byte(end)}
}

func opTxn(r *pb.TxnRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: r}}
}

// inTxns returns txns that have an operation in either branch, and nested in either branch of another txn.
func inTxns(op *pb.RequestOp) map[string]*pb.TxnRequest {
	then := func(op *pb.RequestOp) *pb.TxnRequest { return &pb.TxnRequest{Success: []*pb.RequestOp{op}} }
	orElse := func(op *pb.RequestOp) *pb.TxnRequest { return &pb.TxnRequest{Failure: []*pb.RequestOp{op}} }
	return map[string]*pb.TxnRequest{
		"then": then(op), "else": orElse(op),
		"then then": then(opTxn(then(op))), "then else": then(opTxn(orElse(op))),
		"else then": orElse(opTxn(then(op))), "else else": orElse(opTxn(orElse(op))),
	}
}

// anyone and all are the clients without and with an identity.
const (
	anyone = "anyone"
	all    = "reader writer both one"
)

// check has every user make a request. Only those in allowed, and root, may do it.
func (w *world) check(what, method string, req any, allowed string) {
	w.t.Helper()
	for _, user := range []string{"", "reader", "writer", "both", "one", "root"} {
		want := rpctypes.ErrGRPCPermissionDenied
		switch {
		case user == "root", slices.Contains(strings.Fields(allowed), user), allowed == anyone:
			want = nil
		case user == "":
			want = rpctypes.ErrGRPCUserEmpty
		}
		if err := w.ask(w.g, w.as(user), method, req); !errors.Is(err, want) {
			w.t.Errorf("%s by %q: %v, want %v", what, user, err, want)
		}
	}
}

// TestKeys: the permissions that requests for keys need, by themselves and in txns. The latter were holes of
// etcd: CVE-2026-33343 (nested txns) and CVE-2026-44283 (previous values, and leases of others).
func TestKeys(t *testing.T) {
	w := newWorld(t)
	w.held[1], w.held[2] = []string{"a", "b"}, []string{"b", "x"}
	del := func(k, end string, prev bool) *pb.DeleteRangeRequest {
		return &pb.DeleteRangeRequest{Key: []byte(k), RangeEnd: []byte(end), PrevKv: prev}
	}
	for _, tc := range []struct {
		what    string
		req     any
		allowed string
	}{
		{"a range", rangeOf("a", "c"), "reader both"},
		{"a key", rangeOf("a", ""), "reader both one"},
		{"too much", rangeOf("a", "d"), ""},
		{"GHSA-xg4h-6gfc-h4m8: from a key on", rangeOf("a", "\x00"), ""},
		{"a put", &pb.PutRequest{Key: []byte("b")}, "writer both"},
		{"a put elsewhere", &pb.PutRequest{Key: []byte("c")}, ""},
		{"a put with its previous value", &pb.PutRequest{Key: []byte("b"), PrevKv: true}, "both"},
		{"a put with a lease", &pb.PutRequest{Key: []byte("b"), Lease: 1}, "writer both"},
		{"a put with a lease of others", &pb.PutRequest{Key: []byte("b"), Lease: 2}, ""},
		{"a put with a lease that is not there", &pb.PutRequest{Key: []byte("b"), Lease: 3}, "writer both"},
		{"a delete", del("a", "c", false), "writer both"},
		{"a delete with previous values", del("a", "c", true), "both"},
		{"GHSA-xg4h-6gfc-h4m8: a delete from a key on", del("a", "\x00", false), ""},
	} {
		op, method := &pb.RequestOp{}, pb.KV_Range_FullMethodName
		switch r := tc.req.(type) {
		case *pb.RangeRequest:
			op.Request = &pb.RequestOp_RequestRange{RequestRange: r}
		case *pb.PutRequest:
			op.Request, method = &pb.RequestOp_RequestPut{RequestPut: r}, pb.KV_Put_FullMethodName
		case *pb.DeleteRangeRequest:
			op.Request = &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: r}
			method = pb.KV_DeleteRange_FullMethodName
		}
		w.check(tc.what, method, tc.req, tc.allowed)
		for branch, txn := range inTxns(op) {
			w.check(tc.what+" in branch "+branch, pb.KV_Txn_FullMethodName, txn, tc.allowed)
		}
	}
}

// TestCompares: a compare tells what a key has, so it needs permission to read.
func TestCompares(t *testing.T) {
	w := newWorld(t)
	compare := func(k, end string) *pb.TxnRequest {
		return &pb.TxnRequest{Compare: []*pb.Compare{{Key: []byte(k), RangeEnd: []byte(end)}}}
	}
	txn := compare("b", "")
	nested := &pb.TxnRequest{Failure: []*pb.RequestOp{opTxn(txn)}}
	w.check("a compare", pb.KV_Txn_FullMethodName, txn, "reader both")
	w.check("CVE-2026-33343: a compare in a nested txn", pb.KV_Txn_FullMethodName, nested, "reader both")
	txn = compare("a", "\x00")
	w.check("GHSA-xg4h-6gfc-h4m8: a compare from a key on", pb.KV_Txn_FullMethodName, txn, "")
	w.check("an empty txn", pb.KV_Txn_FullMethodName, &pb.TxnRequest{}, anyone)
}

// TestLeases: a client has power over a lease if it may write all of its keys.
func TestLeases(t *testing.T) {
	w := newWorld(t)
	w.held[1], w.held[2] = []string{"a", "b"}, []string{"b", "x"}
	for _, tc := range []struct {
		what, method string
		req          any
		allowed      string
	}{
		{"grant", pb.Lease_LeaseGrant_FullMethodName, &pb.LeaseGrantRequest{}, all},
		{"revoke", pb.Lease_LeaseRevoke_FullMethodName, &pb.LeaseRevokeRequest{ID: 1}, "writer both"},
		{"revoke one of others", pb.Lease_LeaseRevoke_FullMethodName, &pb.LeaseRevokeRequest{ID: 2}, ""},
		{"revoke nothing", pb.Lease_LeaseRevoke_FullMethodName, &pb.LeaseRevokeRequest{ID: 9}, all},
		{"its time", pb.Lease_LeaseTimeToLive_FullMethodName, &pb.LeaseTimeToLiveRequest{ID: 2}, all},
		{
			"its keys", pb.Lease_LeaseTimeToLive_FullMethodName,
			&pb.LeaseTimeToLiveRequest{ID: 1, Keys: true}, "reader both",
		},
		{
			"CVE-2023-32082: keys of others", pb.Lease_LeaseTimeToLive_FullMethodName,
			&pb.LeaseTimeToLiveRequest{ID: 2, Keys: true}, "",
		},
		{"list", pb.Lease_LeaseLeases_FullMethodName, &pb.LeaseLeasesRequest{}, ""},
	} {
		w.check(tc.what, tc.method, tc.req, tc.allowed)
	}
	delete(w.held, 2)
	w.check("list leases whose keys may be read", pb.Lease_LeaseLeases_FullMethodName,
		&pb.LeaseLeasesRequest{}, "reader both")
}

// TestOtherNeeds: what clients without role root may do besides.
func TestOtherNeeds(t *testing.T) {
	w := newWorld(t)
	for _, tc := range []struct {
		what, method string
		req          any
		allowed      string
	}{
		{"list alarms", pb.Maintenance_Alarm_FullMethodName, &pb.AlarmRequest{}, all},
		{
			"disarm an alarm", pb.Maintenance_Alarm_FullMethodName,
			&pb.AlarmRequest{Action: pb.AlarmRequest_DEACTIVATE}, "",
		},
		{"members", pb.Cluster_MemberList_FullMethodName, &pb.MemberListRequest{}, all},
		{"compact", pb.KV_Compact_FullMethodName, &pb.CompactionRequest{}, ""},
		{"hash", pb.Maintenance_HashKV_FullMethodName, &pb.HashKVRequest{}, ""},
		{"a user", pb.Auth_UserGet_FullMethodName, &pb.AuthUserGetRequest{Name: "one"}, "one"},
		{"a role", pb.Auth_RoleGet_FullMethodName, &pb.AuthRoleGetRequest{Role: "read"}, "reader both"},
		{"users", pb.Auth_UserList_FullMethodName, &pb.AuthUserListRequest{}, ""},
		{
			"one's own password", pb.Auth_UserChangePassword_FullMethodName,
			&pb.AuthUserChangePasswordRequest{Name: "one"}, "",
		},
		{"status", pb.Auth_AuthStatus_FullMethodName, &pb.AuthStatusRequest{}, anyone},
		{
			"keys with a prefix", pontoonpb.Admin_Keys_FullMethodName,
			&pontoonpb.KeysRequest{Prefix: []byte("b")}, "reader both",
		},
		{
			"keys with a prefix of others", pontoonpb.Admin_Keys_FullMethodName,
			&pontoonpb.KeysRequest{Prefix: []byte("c")}, "",
		},
		{"all keys", pontoonpb.Admin_Keys_FullMethodName, &pontoonpb.KeysRequest{}, ""},
		{"the overview", pontoonpb.Admin_Overview_FullMethodName, &pontoonpb.OverviewRequest{}, ""},
	} {
		w.check(tc.what, tc.method, tc.req, tc.allowed)
	}
}

// TestOrder: a request that no client could make gets the error for that. Only then the token is looked at.
func TestOrder(t *testing.T) {
	w := newWorld(t)
	wrong := metadata.NewIncomingContext(t.Context(), metadata.Pairs("authorization", "Bearer x"))
	for _, tc := range []struct {
		method string
		req    any
		want   error
	}{
		{pb.KV_Put_FullMethodName, &pb.PutRequest{}, rpctypes.ErrGRPCEmptyKey},
		{pb.KV_Txn_FullMethodName, &pb.TxnRequest{Compare: []*pb.Compare{{}}}, rpctypes.ErrGRPCEmptyKey},
		{pb.Cluster_MemberAdd_FullMethodName, &pb.MemberAddRequest{}, rpctypes.ErrGRPCMemberBadURLs},
		{pb.KV_Range_FullMethodName, rangeOf("a", ""), rpctypes.ErrGRPCInvalidAuthToken},
		{pb.Auth_AuthStatus_FullMethodName, &pb.AuthStatusRequest{}, rpctypes.ErrGRPCInvalidAuthToken},
	} {
		if err := w.ask(w.g, wrong, tc.method, tc.req); !errors.Is(err, tc.want) {
			t.Errorf("%s: %v, want %v", tc.method, err, tc.want)
		}
	}
}
