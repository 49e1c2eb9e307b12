package guard

import (
	"context"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
)

// revoke takes the permission to read [a, c) from role read.
func (w *world) revoke() {
	w.t.Helper()
	w.Must("RoleRevokePermission", &pb.AuthRoleRevokePermissionRequest{
		Role: "read", Key: []byte("a"), RangeEnd: []byte("c"),
	})
}

// TestChangeElsewhere: a client that has just got its permission, its token or its user at another node is
// served by a node that does not know of that yet.
func TestChangeElsewhere(t *testing.T) {
	w := newWorld(t)
	store := w.Node()
	store.Follow()
	g := w.guard(store)
	w.Grant("one", authpb.Permission_READ, "x", "")
	if err := w.ask(g, w.as("one"), pb.KV_Range_FullMethodName, rangeOf("x", "")); err != nil {
		t.Errorf("a new permission: %v", err)
	}
	if n := store.Confirmed.Load(); n != 1 {
		t.Errorf("%d exchanges, want 1", n)
	}
	w.User("new", "read")
	if err := w.ask(g, w.as("new"), pb.KV_Range_FullMethodName, rangeOf("a", "")); err != nil {
		t.Errorf("a new user: %v", err)
	}
}

// TestRenew: a request that was permitted by an old copy is checked again when a range asks for a newer one.
func TestRenew(t *testing.T) {
	w := newWorld(t)
	serve := func(between func()) (err error) {
		_, err = w.g.Unary(w.as("reader"), RuleOf(pb.KV_Range_FullMethodName), rangeOf("a", "c"),
			func(ctx context.Context, _ any) (any, error) {
				p := auth.PassOf(ctx)
				before := p.Version()
				between()
				now, err := w.store.Confirm(ctx)
				if err == nil {
					err = p.Renew(ctx, now)
				}
				if err == nil && (now <= before || p.Version() != now) {
					t.Errorf("renewed from %d to %d, want %d", before, p.Version(), now)
				}
				return nil, err
			})
		return err
	}
	if err := serve(func() { w.Must("RoleAdd", &pb.AuthRoleAddRequest{Name: "more"}) }); err != nil {
		t.Errorf("after a grant: %v", err)
	}
	if err := serve(w.revoke); !errors.Is(err, rpctypes.ErrGRPCPermissionDenied) {
		t.Errorf("after a revocation: %v", err)
	}
}

// TestOldIdentity: a token ends when its user is deleted or gets another password, whatever it is used for.
func TestOldIdentity(t *testing.T) {
	w := newWorld(t)
	w.User("admin", "root")
	for what, change := range map[string]func(){
		"another password": func() {
			w.Must("UserChangePassword", &pb.AuthUserChangePasswordRequest{
				Name: "admin", HashedPassword: "eA==",
			})
		},
		"deleted and made again": func() {
			w.Must("UserDelete", &pb.AuthUserDeleteRequest{Name: "admin"})
			w.User("admin", "root")
		},
	} {
		old := w.as("admin")
		change()
		for _, method := range []string{pb.Maintenance_Hash_FullMethodName, pb.Auth_UserList_FullMethodName} {
			w.store.Follow()
			err, want := w.ask(w.g, old, method, &pb.HashRequest{}), rpctypes.ErrGRPCAuthOldRevision
			if !errors.Is(err, want) {
				t.Errorf("%s: %s: %v, want %v", what, method, err, want)
			}
		}
	}
}

// TestSharedExchange: refusals that wait at the same time share an exchange, and each gets one that began
// after it had come.
func TestSharedExchange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var version atomic.Uint64
		x := newExchanges(func(context.Context) (uint64, error) {
			v := version.Load()
			time.Sleep(time.Second)
			return v, nil
		}, time.Minute)
		var wg sync.WaitGroup
		for range 3 {
			want := version.Add(1)
			for range 100 {
				wg.Go(func() {
					if v, err := x.join(t.Context()); err != nil || v < want {
						t.Errorf("version %d, %v; want at least %d", v, err, want)
					}
				})
			}
			time.Sleep(300 * time.Millisecond)
		}
		begun := time.Now()
		wg.Wait()
		if took := time.Since(begun); took > 2*time.Second {
			t.Errorf("300 callers waited for %v", took)
		}
		x.close()
		if _, err := x.join(t.Context()); err == nil {
			t.Error("an exchange after close")
		}
	})
}

// TestCutOff: a node that cannot reach the sequencer tells no client that it lacks a permission.
func TestCutOff(t *testing.T) {
	w := newWorld(t)
	w.store.OnConfirm = func(context.Context) error { return errors.New("no leader") }
	err := w.ask(w.g, w.as("one"), pb.KV_Range_FullMethodName, rangeOf("b", ""))
	if errors.Is(err, rpctypes.ErrGRPCPermissionDenied) || err == nil {
		t.Errorf("a refusal without an exchange: %v", err)
	}
	if err := w.ask(w.g, w.as("one"), pb.KV_Range_FullMethodName, rangeOf("a", "")); err != nil {
		t.Errorf("what the copy permits: %v", err)
	}
}

// TestTurnedOn: a request came while auth was off, and had no effect before it was on. It is checked then.
func TestTurnedOn(t *testing.T) {
	w := newWorld(t)
	for user, want := range map[string]error{
		"reader": nil, "writer": rpctypes.ErrGRPCPermissionDenied, "": rpctypes.ErrGRPCUserEmpty,
	} {
		g := w.guard(w.Node()) // its copy is that of a new cluster
		ctx, calls := w.as(user), 0
		_, err := g.Unary(ctx, RuleOf(pb.KV_Range_FullMethodName), rangeOf("a", ""),
			func(ctx context.Context, _ any) (any, error) {
				if calls++; auth.PassOf(ctx) == nil {
					return nil, rpctypes.ErrGRPCUserEmpty // a range says so
				}
				return nil, nil
			})
		if !errors.Is(err, want) || (calls == 2) != (want == nil) {
			t.Errorf("%q: %v after %d calls", user, err, calls)
		}
	}
}

// messages is a stream of a client.
type messages struct {
	grpc.ServerStream
	ctx  context.Context
	reqs []any
}

func (m *messages) Context() context.Context { return m.ctx }
func (m *messages) SendMsg(any) error        { return nil }

func (m *messages) RecvMsg(to any) error {
	if len(m.reqs) == 0 {
		return io.EOF
	}
	switch to := to.(type) {
	case *pb.RangeRequest:
		to.Key, to.RangeEnd = m.reqs[0].(*pb.RangeRequest).Key, m.reqs[0].(*pb.RangeRequest).RangeEnd
	case *pb.LeaseKeepAliveRequest:
		to.ID = m.reqs[0].(*pb.LeaseKeepAliveRequest).ID
	}
	m.reqs = m.reqs[1:]
	return nil
}

// TestLongAnswer: a RangeStream ends when its client loses the permission.
func TestLongAnswer(t *testing.T) {
	w := newWorld(t)
	from := &messages{ctx: w.as("reader"), reqs: []any{rangeOf("a", "c")}}
	s := w.g.Stream(from, RuleOf(pb.KV_RangeStream_FullMethodName), true)
	if err := w.g.Checked(s.Context()); err == nil {
		t.Error("a stream has a pass before its request")
	}
	err := s.RecvMsg(&pb.RangeRequest{})
	if err == nil {
		err = w.g.Checked(s.Context())
	}
	if err == nil {
		err = s.SendMsg(nil)
	}
	w.Grant("read", authpb.Permission_READ, "x", "")
	w.store.Follow()
	if err == nil {
		err = s.SendMsg(nil)
	}
	if err != nil {
		t.Fatalf("before the revocation: %v", err)
	}
	w.revoke()
	w.store.Follow()
	if err := s.SendMsg(nil); !errors.Is(err, rpctypes.ErrGRPCPermissionDenied) {
		t.Errorf("after the revocation: %v", err)
	}
}

// TestKeepAlives: each message of a stream needs its own permission. For a while the client need not be
// checked again, unless its permissions change.
func TestKeepAlives(t *testing.T) {
	w := newWorld(t)
	w.held[1], w.held[2] = []string{"a"}, []string{"x"}
	s := w.g.Stream(&messages{ctx: w.as("writer"), reqs: []any{
		&pb.LeaseKeepAliveRequest{ID: 1}, &pb.LeaseKeepAliveRequest{ID: 2},
	}}, RuleOf(pb.Lease_LeaseKeepAlive_FullMethodName), false)
	if err := s.RecvMsg(&pb.LeaseKeepAliveRequest{}); err != nil || w.g.Checked(s.Context()) != nil {
		t.Errorf("a client with an identity: %v", err)
	}
	ctx := s.Context()
	if w.g.MayKeepAlive(ctx, 1) {
		t.Error("a lease that was never checked")
	}
	if err := w.g.PermitKeepAlive(ctx, 1); err != nil || !w.g.MayKeepAlive(ctx, 1) {
		t.Errorf("a lease of the client: %v", err)
	}
	err := w.g.PermitKeepAlive(ctx, 2)
	if !errors.Is(err, rpctypes.ErrGRPCPermissionDenied) || w.g.MayKeepAlive(ctx, 2) {
		t.Errorf("a lease of others: %v", err)
	}
	w.Must("UserRevokeRole", &pb.AuthUserRevokeRoleRequest{Name: "writer", Role: "write"})
	w.store.Follow()
	if w.g.MayKeepAlive(ctx, 1) {
		t.Error("a client may go on without its role")
	}
	if root := w.as("root"); !w.g.MayKeepAlive(root, 2) {
		t.Error("root has to ask")
	}
}

// TestPermitWatch: a watch needs permission for all of its keys, by the newest copy.
func TestPermitWatch(t *testing.T) {
	w := newWorld(t)
	if err := w.g.PermitWatch(w.as("one"), []byte("a"), nil); err != nil {
		t.Errorf("a key: %v", err)
	}
	err := w.g.PermitWatch(w.as("one"), []byte("a"), []byte{0})
	if !errors.Is(err, rpctypes.ErrGRPCPermissionDenied) {
		t.Errorf("GHSA-xg4h-6gfc-h4m8: from a key on: %v", err)
	}
	if err := w.g.PermitWatch(auth.AsNode(t.Context()), []byte("a"), []byte{0}); err != nil {
		t.Errorf("the node itself: %v", err)
	}
	old := w.Node()
	old.Follow()
	g, ctx := w.guard(old), w.as("reader")
	w.revoke()
	if err := g.PermitWatch(ctx, []byte("a"), nil); !errors.Is(err, rpctypes.ErrGRPCPermissionDenied) {
		t.Errorf("a node whose copy is from before the revocation: %v", err)
	}
}
