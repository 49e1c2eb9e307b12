package guard

import (
	"encoding/base64"
	"errors"
	"testing"

	"github.com/pontoon-kv/pontoon/api/guard/guardtest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// TestWatcher: what a client may watch changes with its roles, and not with its token.
func TestWatcher(t *testing.T) {
	w := newWorld(t)
	ctx := w.as("reader")
	c := w.g.Watcher(ctx)
	expect := func(what, key string, want error) {
		t.Helper()
		w.store.Follow()
		if err := c.Access().Permit([]byte(key), nil); !errors.Is(err, want) {
			t.Errorf("%s, key %s: %v, want %v", what, key, err, want)
		}
	}
	expect("with the role", "a", nil)
	expect("with the role", "d", rpctypes.ErrGRPCPermissionDenied)

	before := c.Access()
	w.User("another", "one")
	w.store.Follow()
	if c.Access() != before {
		t.Error("another user changes what the client may watch")
	}

	w.Must("AuthDisable", &pb.AuthDisableRequest{})
	expect("without auth", "d", nil)
	w.Must("AuthEnable", &pb.AuthEnableRequest{})
	w.store.Follow()
	if err := w.g.PermitWatch(ctx, []byte("a"), nil); !errors.Is(err, rpctypes.ErrGRPCInvalidAuthToken) {
		t.Errorf("a new watch with an old token: %v", err)
	}
	expect("with an old token", "a", nil)
	expect("with an old token", "d", rpctypes.ErrGRPCPermissionDenied)

	w.Must("UserDelete", &pb.AuthUserDeleteRequest{Name: "reader"})
	expect("without the user", "a", rpctypes.ErrGRPCAuthOldRevision)
	w.User("reader", "read")
	expect("with another user of that name", "a", rpctypes.ErrGRPCAuthOldRevision)

	c = w.g.Watcher(t.Context())
	expect("without identity", "a", rpctypes.ErrGRPCUserEmpty)
}

// TestWatchWithoutExchange: the hub has made an exchange already. Another one is only needed for a refusal.
func TestWatchWithoutExchange(t *testing.T) {
	w := newWorld(t)
	before := w.store.Confirmed.Load()
	if err := w.g.PermitWatch(w.as("reader"), []byte("a"), nil); err != nil {
		t.Error(err)
	}
	if n := w.store.Confirmed.Load() - before; n != 0 {
		t.Errorf("%d exchanges for a watch that is permitted", n)
	}
}

// TestStreamOutlivesToken: a stream that was identified may add watches after its token has become invalid, within
// the current permissions of its user, and until the user gets another password.
func TestStreamOutlivesToken(t *testing.T) {
	w := newWorld(t)
	ctx := w.as("reader")
	c := w.g.Watcher(ctx)
	passwd := func(password string) {
		hash, err := guardtest.Passwords().Rehash(t.Context(), w.store.Follow().User("reader").GetPassword(), password)
		if err != nil {
			t.Fatal(err)
		}
		w.Must("UserChangePassword", &pb.AuthUserChangePasswordRequest{
			Name: "reader", HashedPassword: base64.StdEncoding.EncodeToString(hash),
		})
	}
	expect := func(what, key string, want error) {
		t.Helper()
		w.store.Follow()
		if err := c.Access().Permit([]byte(key), nil); !errors.Is(err, want) {
			t.Errorf("%s, running watch of %s: %v, want %v", what, key, err, want)
		}
		if err := w.g.PermitWatch(c.Context(), []byte(key), nil); !errors.Is(err, want) {
			t.Errorf("%s, new watch of %s: %v, want %v", what, key, err, want)
		}
	}
	expect("valid token", "a", nil)
	passwd("reader")
	expect("same password", "a", nil)
	expect("same password", "d", rpctypes.ErrGRPCPermissionDenied)
	if err := w.g.PermitWatch(ctx, []byte("a"), nil); err == nil {
		t.Error("the token still opens new streams")
	}
	if user := w.g.User(c.Context()); user != "reader" {
		t.Errorf("quotas and the audit log see user %q", user)
	}
	passwd("another")
	expect("another password", "a", rpctypes.ErrGRPCAuthOldRevision)
	passwd("reader")
	expect("the first password again", "a", rpctypes.ErrGRPCAuthOldRevision)
}
