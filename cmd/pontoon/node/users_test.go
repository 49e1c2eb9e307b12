package node

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// withUsers is a cluster of one node whose users may each do everything below a key of their name. Their
// passwords are "secret of" and their names.
type withUsers struct {
	t    *testing.T
	n    *Node
	log  *observer.ObservedLogs
	root *clientv3.Client
}

func startWithUsers(t *testing.T, users ...string) *withUsers {
	t.Helper()
	core, log := observer.New(zap.DebugLevel)
	free := []url.URL{{Scheme: "http", Host: "127.0.0.1:0"}}
	c := Default()
	c.DataDir, c.CacheBytes, c.MemTableBytes, c.BcryptCost = t.TempDir(), 1<<20, 1<<20, 4
	c.ListenClientURLs, c.ListenPeerURLs, c.Logger = free, free, zap.New(core)
	c.SetInitialClusterFromSelf()
	w := &withUsers{t: t, n: start(t, c), log: log}
	admin, ctx := w.client("", ""), t.Context()
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	for _, user := range append(users, "root") {
		must(admin.UserAdd(ctx, user, "secret of "+user))
		if user != "root" {
			must(admin.RoleAdd(ctx, user))
			all := clientv3.PermissionType(clientv3.PermReadWrite)
			must(admin.RoleGrantPermission(ctx, user, user+"/", user+"0", all))
		}
		must(admin.UserGrantRole(ctx, user, user))
	}
	must(admin.AuthEnable(ctx))
	w.root = w.client("root", "secret of root")
	return w
}

// client returns a client that logs in, unless the user is "".
func (w *withUsers) client(user, password string) *clientv3.Client {
	w.t.Helper()
	c, err := w.login(user, password)
	if err != nil {
		w.t.Fatal(err)
	}
	return c
}

func (w *withUsers) login(user, password string) (*clientv3.Client, error) {
	c, err := clientv3.New(clientv3.Config{
		Endpoints: []string{w.n.ClientAddr()}, Username: user, Password: password,
		DialTimeout: 20 * time.Second, Logger: zap.NewNop(),
	})
	if err == nil {
		w.t.Cleanup(func() { _ = c.Close() })
	}
	return c, err
}

// TestLogin: a client gets a token for its password, which the node or the client may have hashed. Wrong
// passwords and unknown users get the same answer.
func TestLogin(t *testing.T) {
	w := startWithUsers(t, "alice")
	hash, err := auth.NewPasswords(4).Hash(t.Context(), "her own")
	if err != nil {
		t.Fatal(err)
	}
	api := pb.NewAuthClient(w.root.ActiveConnection())
	for _, r := range []*pb.AuthUserAddRequest{
		{Name: "hashed", HashedPassword: base64.StdEncoding.EncodeToString(hash)},
		{Name: "empty"},
		{Name: "none", Options: &authpb.UserAddOptions{NoPassword: true}},
	} {
		if _, err := api.UserAdd(t.Context(), r); err != nil {
			t.Fatal(err)
		}
	}
	for _, tc := range []struct {
		user, password string
		ok             bool
	}{
		{"alice", "secret of alice", true},
		{"alice", "secret of root", false},
		{"alice", "", false},
		{"hashed", "her own", true},
		{"hashed", "", false},
		{"empty", "", true},
		{"none", "", false},
		{"unknown", "secret", false},
	} {
		_, err := api.Authenticate(t.Context(), &pb.AuthenticateRequest{Name: tc.user, Password: tc.password})
		if tc.ok != (err == nil) || err != nil && !errors.Is(err, rpctypes.ErrGRPCAuthFailed) {
			t.Errorf("%s with password %q: %v", tc.user, tc.password, err)
		}
	}
}

// TestSecretsInLogs: CVE-2021-28235. No password, hash or token gets into the node's log, whatever fails.
func TestSecretsInLogs(t *testing.T) {
	longtest.Skip(t)
	t.Parallel()
	w := startWithUsers(t, "alice")
	alice := w.client("alice", "secret of alice")
	if _, err := alice.Put(t.Context(), "bob/1", ""); !errors.Is(err, rpctypes.ErrPermissionDenied) {
		t.Errorf("a put elsewhere: %v", err)
	}
	if _, err := w.login("alice", "a wrong secret"); !errors.Is(err, rpctypes.ErrAuthFailed) {
		t.Errorf("a wrong password: %v", err)
	}
	if _, err := w.root.UserChangePassword(t.Context(), "alice", "another secret"); err != nil {
		t.Error(err)
	}
	if _, err := w.root.UserAdd(t.Context(), "alice", "a third secret"); err == nil {
		t.Error("a user was added twice")
	}
	resp, err := alice.Authenticate(t.Context(), "root", "secret of root")
	if err != nil {
		t.Fatal(err)
	}
	wrong := metadata.AppendToOutgoingContext(t.Context(), "authorization", "secret token")
	if _, err := w.client("", "").Get(wrong, "a"); !errors.Is(err, rpctypes.ErrInvalidAuthToken) {
		t.Errorf("a wrong token: %v", err)
	}
	lines := w.log.All()
	if len(lines) == 0 {
		t.Error("the node has logged nothing")
	}
	for _, l := range lines {
		text := fmt.Sprint(l.Message, l.ContextMap())
		for _, secret := range []string{"secret", resp.Token, "$2a$"} {
			if strings.Contains(text, secret) {
				t.Errorf("the log has %q: %s", secret, text)
			}
		}
	}
}

// lock locks a name by the Lock service.
func lock(ctx context.Context, c *clientv3.Client, name string) (*pontoonpb.LockResponse, error) {
	req, resp := &pontoonpb.LockRequest{Name: []byte(name)}, &pontoonpb.LockResponse{}
	return resp, c.ActiveConnection().Invoke(ctx, "/v3lockpb.Lock/Lock", req, resp)
}

// TestLocksOfUsers: a lock needs the permissions of the client that asks for it. Clients that wait do so with
// their own, although the node watches for all of them.
func TestLocksOfUsers(t *testing.T) {
	w := startWithUsers(t, "alice", "bob")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	clients := map[string]*clientv3.Client{}
	held := map[string][]byte{}
	for _, user := range []string{"alice", "bob"} {
		clients[user] = w.client(user, "secret of "+user)
		resp, err := lock(ctx, w.root, user+"/lock")
		if err != nil {
			t.Fatal(err)
		}
		held[user] = resp.Key
	}
	if _, err := lock(ctx, clients["alice"], "bob/lock"); status.Code(err) != codes.Unknown ||
		status.Convert(err).Message() != rpctypes.ErrorDesc(rpctypes.ErrGRPCPermissionDenied) {
		t.Errorf("a lock of another user: %v", err)
	}
	waiting := map[string]chan error{}
	for user, c := range clients {
		done := make(chan error, 1)
		waiting[user] = done
		go func() {
			_, err := lock(ctx, c, user+"/lock")
			done <- err
		}()
		w.awaitKeys(ctx, user+"/lock/", 2)
	}
	gaveUp, giveUp := context.WithCancel(ctx)
	third := make(chan error, 1)
	go func() {
		_, err := lock(gaveUp, clients["alice"], "alice/lock")
		third <- err
	}()
	w.awaitKeys(ctx, "alice/lock/", 3)
	giveUp()
	<-third
	w.awaitKeys(ctx, "alice/lock/", 2) // a client that gives up leaves nothing behind
	for user, done := range waiting {
		select {
		case err := <-done:
			t.Fatalf("%s has not waited: %v", user, err)
		default:
		}
		if _, err := w.root.Delete(ctx, string(held[user])); err != nil {
			t.Fatal(err)
		}
		if err := <-done; err != nil {
			t.Errorf("%s: %v", user, err)
		}
	}
}

// awaitKeys waits until there are n keys with a prefix.
func (w *withUsers) awaitKeys(ctx context.Context, prefix string, n int64) {
	w.t.Helper()
	for {
		resp, err := w.root.Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
		if err != nil {
			w.t.Fatalf("waiting for %d keys of %s: %v", n, prefix, err)
		}
		if resp.Count == n {
			return
		}
		time.Sleep(5 * time.Millisecond)
	}
}

// TestRefusedWatch: #11708. A watch that is refused does not end the others of its client.
func TestRefusedWatch(t *testing.T) {
	w := startWithUsers(t, "alice")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	alice := w.client("alice", "secret of alice")
	mine := alice.Watch(ctx, "alice/", clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	if r, ok := <-mine; !ok || !r.Created {
		t.Fatalf("a watch of her own keys: %v", r.Err())
	}
	for _, from := range [][]clientv3.OpOption{nil, {clientv3.WithFromKey()}, {clientv3.WithPrefix()}} {
		r := <-alice.Watch(ctx, "bob/", from...)
		denied := rpctypes.ErrorDesc(rpctypes.ErrGRPCPermissionDenied)
		if err := r.Err(); err == nil || !strings.Contains(err.Error(), denied) {
			t.Errorf("a watch of other keys: %v", err)
		}
	}
	if _, err := alice.Put(ctx, "alice/1", "x"); err != nil {
		t.Fatal(err)
	}
	if r := <-mine; len(r.Events) != 1 {
		t.Errorf("%d events, %v; want 1", len(r.Events), r.Err())
	}
}
