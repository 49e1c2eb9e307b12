package guard

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/golang-jwt/jwt/v5"
	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"
)

const jwtSecret = "secret"

// newJWTWorld is newWorld with JWTs. Its user blue reads [a, c), and has the name of a deleted tenant.
func newJWTWorld(t *testing.T) *world {
	w := newWorld(t)
	w.Release = auth.Release08
	file := filepath.Join(t.TempDir(), "key")
	err := os.WriteFile(file, []byte(jwtSecret), 0o600)
	if err == nil {
		w.g.cfg.Tokens, err = auth.NewTokens("jwt,sign-method=HS256,priv-key="+file, 0, time.Now)
	}
	if err != nil {
		t.Fatal(err)
	}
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
	return w
}

// claiming returns the context of a request with a JWT that another service has signed.
func (w *world) claiming(user string, revision uint64) context.Context {
	token, err := jwt.NewWithClaims(jwt.SigningMethodHS256, jwt.MapClaims{"username": user, "revision": revision}).SignedString([]byte(jwtSecret))
	if err != nil {
		w.t.Fatal(err)
	}
	return metadata.NewIncomingContext(w.t.Context(), metadata.Pairs("token", token))
}

func (w *world) get(ctx context.Context) error {
	return w.ask(w.g, ctx, pb.KV_Range_FullMethodName, &pb.RangeRequest{Key: []byte("a")})
}

// TestTokenOfDeletedTenant: a node whose copy lags rejects the old token, but not a new one that is ahead of the copy.
func TestTokenOfDeletedTenant(t *testing.T) {
	key := []byte("a")
	for name, enter := range map[string]func(*world, context.Context) error{
		"a request": (*world).get,
		"a recipe or an auth change": func(w *world, ctx context.Context) error {
			_, err := w.g.Identify(ctx)
			return err
		},
		"a new watch": func(w *world, ctx context.Context) error { return w.g.PermitWatch(ctx, key, nil) },
		"an open watch": func(w *world, ctx context.Context) error {
			_ = w.g.PermitWatch(ctx, key, nil) // the watch server asks this first
			return w.g.Watcher(ctx).Access().Permit(key, nil)
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newJWTWorld(t)
			ahead := w.store.Copy().Revision() + 1
			w.Must("RoleAdd", &pb.AuthRoleAddRequest{Name: "unseen"})
			if err := enter(w, w.claiming("blue", ahead)); err != nil {
				t.Errorf("the successor's token: %v", err)
			}
			if err := enter(w, w.claiming("blue", 1e6)); !errors.Is(err, rpctypes.ErrGRPCInvalidAuthToken) {
				t.Errorf("the deleted tenant's token: %v", err)
			}
			before := w.store.Confirmed.Load()
			if err := enter(w, w.claiming("reader", 1e6)); err != nil || w.store.Confirmed.Load() != before {
				t.Errorf("another name: error %v, after %d refreshes", err, w.store.Confirmed.Load()-before)
			}
		})
	}
}

func TestTokensOfDeletedTenantShareRefreshes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newJWTWorld(t)
		release := make(chan struct{})
		w.store.OnConfirm = func(context.Context) error {
			<-release
			return nil
		}
		var wg sync.WaitGroup
		for i := range uint64(200) {
			ctx := w.claiming("blue", 1e6+i)
			wg.Go(func() {
				if err := w.get(ctx); !errors.Is(err, rpctypes.ErrGRPCInvalidAuthToken) {
					t.Errorf("got %v, want an invalid token", err)
				}
			})
		}
		synctest.Wait()
		close(release)
		wg.Wait()
		if n := w.store.Confirmed.Load(); n < 1 || n > 2 {
			t.Errorf("got %d refreshes, want the one in flight and at most one more", n)
		}
	})
}
