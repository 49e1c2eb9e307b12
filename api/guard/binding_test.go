package guard

import (
	"context"
	"errors"
	"testing"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/tenancy/binding"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/proto"
)

// addTenant creates a tenant through another node. Its name is its prefix.
func (w *world) addTenant(name string, created int64) *pontoonpb.AuthTenant {
	req, _ := proto.Marshal(&pontoonpb.TenantAddCommand{Name: name, Prefix: []byte(name), SameCustomer: true})
	if _, err := w.Node().Change(w.t.Context(), &pontoonpb.AuthCommand{
		Caller: &pontoonpb.AuthCaller{Internal: true}, Method: "TenantAdd", Request: req,
		Start: &pontoonpb.TenantStart{Prefix: []byte(name), Revision: created, AuthVersion: w.store.Heard(), Empty: true},
	}); err != nil {
		w.t.Fatal(err)
	}
	return &pontoonpb.AuthTenant{Prefix: []byte(name), Created: created}
}

// sendBound sends a nested put of "a1". After meanwhile, it checks the fence as a range does.
func (w *world) sendBound(ctx context.Context, other binding.Owner, meanwhile func(), tenants ...*pontoonpb.AuthTenant) error {
	put := &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte("a1")}}}}}
	txn := &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestTxn{RequestTxn: put}}}}
	login, _ := metadata.FromIncomingContext(ctx)
	bound, _ := metadata.FromOutgoingContext(binding.Bind(ctx, txn, tenants, other))
	ctx, rule := metadata.NewIncomingContext(ctx, metadata.Join(login, bound)), RuleOf(pb.KV_Txn_FullMethodName)
	if _, ok := w.g.PermitNow(ctx, rule, txn); ok {
		return nil
	}
	_, err := w.g.Unary(ctx, rule, txn, func(ctx context.Context, _ any) (any, error) {
		meanwhile()
		if p, fence := auth.PassOf(ctx), w.Node().Follow().Fence(); p.Version() < fence {
			return nil, p.Renew(ctx, fence)
		}
		return nil, nil
	})
	return err
}

func TestBoundTxn(t *testing.T) {
	for _, user := range []string{"writer", "root", "owner"} {
		w, ctx := newWorld(t), peer.NewContext(t.Context(), &peer.Peer{AuthInfo: ownerInfo{}})
		if user != "owner" {
			ctx = w.as(user)
		}
		check := func(what string, want error, meanwhile func(), tenants ...*pontoonpb.AuthTenant) {
			if err := w.sendBound(ctx, binding.Nobody, meanwhile, tenants...); !errors.Is(err, want) {
				t.Errorf("%s, %s: got %v, want %v", user, what, err, want)
			}
		}
		idle := func() {}
		check("no tenant", nil, idle)
		a, b := w.addTenant("a", 5), w.addTenant("b", 7)
		check("created elsewhere", binding.ErrChanged, idle)
		check("neighbor deleted", nil, func() { w.Must("TenantClose", b) }, a, b)
		check("start raised", nil, func() {
			w.Must("TenantRaiseStart", &pontoonpb.TenantRaiseStartRequest{Prefix: a.Prefix, Created: 5, Start: 8})
		}, a)
		check("deleted in flight", binding.ErrChanged, func() { w.Must("TenantClose", a) }, a)
		w.Must("TenantRemove", a)
		check("gone", binding.ErrChanged, idle, a)
		next := w.addTenant("a", 9)
		check("replaced", binding.ErrChanged, idle, a)
		check("bound to the successor", nil, idle, next)
	}
}

// TestBoundTxnDuringCreation: a write in flight must not reach a prefix after its keys were counted for a new tenant.
func TestBoundTxnDuringCreation(t *testing.T) {
	reserve := func(w *world, prefix string) {
		w.Must("TenantReserve", &pontoonpb.TenantReservation{Id: 1, Prefix: []byte(prefix)})
	}
	release := func(w *world) { w.Must("TenantRelease", &pontoonpb.TenantReservation{Id: 1}) }
	for name, tc := range map[string]struct {
		meanwhile func(*world)
		want      error
	}{
		"reserved":          {func(w *world) { reserve(w, "a") }, binding.ErrReserved},
		"neighbor reserved": {func(w *world) { reserve(w, "b") }, nil},
		"created": {func(w *world) {
			reserve(w, "a")
			w.addTenant("a", 5)
			release(w)
		}, binding.ErrChanged},
		"released": {func(w *world) {
			reserve(w, "a")
			release(w)
		}, nil},
	} {
		for _, expected := range []binding.Owner{binding.Nobody, binding.Anyone} {
			for _, user := range []string{"writer", "root", "owner"} {
				w, ctx := newWorld(t), peer.NewContext(t.Context(), &peer.Peer{AuthInfo: ownerInfo{}})
				if user != "owner" {
					ctx = w.as(user)
				}
				ctx = binding.WithBase(ctx, 4)
				if err := w.sendBound(ctx, expected, func() { tc.meanwhile(w) }); !errors.Is(err, tc.want) {
					t.Errorf("%s, %s expects %q: got %v, want %v", name, user, expected, err, tc.want)
				}
			}
		}
	}

	w := newWorld(t)
	a := w.addTenant("a", 5)
	for _, known := range [][]*pontoonpb.AuthTenant{nil, {a}} {
		if err := w.sendBound(w.as("root"), binding.Anyone, func() { reserve(w, "a") }, known...); err != nil {
			t.Errorf("a repeated creation stops a write to the existing tenant: %v", err)
		}
	}
}

// TestBoundTxnAfterCreation: a repeated request, or a later one of the same command, reaches no new tenant either.
func TestBoundTxnAfterCreation(t *testing.T) {
	w := newWorld(t)
	ctx := w.as("writer")
	w.addTenant("a", 5)
	for name, tc := range map[string]struct {
		ctx  context.Context
		want error
	}{
		"begun earlier":  {binding.WithBase(ctx, 4), binding.ErrChanged},
		"begun later":    {binding.WithBase(ctx, 5), nil},
		"no base":        {ctx, nil},
		"malformed base": {metadata.AppendToOutgoingContext(ctx, "pontoon-base-revision", "x"), binding.ErrChanged},
	} {
		if err := w.sendBound(tc.ctx, binding.Anyone, func() {}); !errors.Is(err, tc.want) {
			t.Errorf("%s: got %v, want %v", name, err, tc.want)
		}
	}
}
