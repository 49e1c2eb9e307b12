package node

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func denied(err error) bool { return errors.Is(err, rpctypes.ErrPermissionDenied) }

// must fails the test if a request has failed.
func (w *withUsers) must(_ any, err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
}

// spansOf returns the spans in which a lease may have keys.
func (w *withUsers) spansOf(lease clientv3.LeaseID) (spans []string) {
	w.t.Helper()
	_, _, err := w.n.frontend.leases.Permitted(w.t.Context(), int64(lease), func(keys ids.Span) error {
		spans = append(spans, keys.String())
		return nil
	})
	w.must(nil, err)
	return spans
}

// TestLeasesOfUsers: a client needs permission for all keys of a lease, wherever it names the lease. That was
// missing in etcd: CVE-2026-33413 (calls about leases), CVE-2026-44283 (puts in a txn), CVE-2023-32082 (the
// keys).
func TestLeasesOfUsers(t *testing.T) {
	w := startWithUsers(t, "alice", "bob")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	alice, bob := w.client("alice", "secret of alice"), w.client("bob", "secret of bob")
	grant := func(c *clientv3.Client, key string) clientv3.LeaseID {
		t.Helper()
		l, err := c.Grant(ctx, 600)
		w.must(nil, err)
		w.must(c.Put(ctx, key, "", clientv3.WithLease(l.ID)))
		return l.ID
	}
	hers := grant(alice, "alice/1")
	wide := grant(alice, scatteredKeys[0])
	for _, key := range scatteredKeys {
		w.must(alice.Put(ctx, key, "", clientv3.WithLease(wide)))
	}
	if spans := w.spansOf(wide); len(spans) != 1 || spans[0] != `["alice/","alice0")` {
		t.Errorf("the lease may have keys in %v", spans)
	}
	w.must(alice.Revoke(ctx, wide))
	put := clientv3.OpPut("bob/1", "", clientv3.WithLease(hers))
	never := clientv3.Compare(clientv3.Version("bob/1"), ">", 100)
	calls := map[string]func(c *clientv3.Client) error{
		"keep alive": func(c *clientv3.Client) error { _, err := c.KeepAliveOnce(ctx, hers); return err },
		"keys": func(c *clientv3.Client) error {
			_, err := c.TimeToLive(ctx, hers, clientv3.WithAttachedKeys())
			return err
		},
		"list":   func(c *clientv3.Client) error { _, err := c.Leases(ctx); return err },
		"revoke": func(c *clientv3.Client) error { _, err := c.Revoke(ctx, hers); return err },
	}
	puts := map[string]func(c *clientv3.Client) error{
		"put": func(c *clientv3.Client) error { _, err := c.Do(ctx, put); return err },
		"put in a branch that is not taken": func(c *clientv3.Client) error {
			_, err := c.Txn(ctx).If(never).Then(put).Commit()
			return err
		},
		"put in a nested txn": func(c *clientv3.Client) error {
			_, err := c.Txn(ctx).Then(clientv3.OpTxn(nil, nil, []clientv3.Op{put})).Commit()
			return err
		},
	}
	for _, of := range []map[string]func(c *clientv3.Client) error{calls, puts} {
		for what, call := range of {
			if err := call(bob); !denied(err) {
				t.Errorf("%s by bob: %v", what, err)
			}
		}
	}
	for _, what := range []string{"keep alive", "keys", "list"} {
		if err := calls[what](alice); err != nil {
			t.Errorf("%s by alice: %v", what, err)
		}
	}
	w.must(w.root.Do(ctx, put)) // now the lease has a key of bob's, too
	for _, what := range []string{"keys", "list", "revoke"} {
		if err := calls[what](alice); !denied(err) {
			t.Errorf("%s by alice, with a key of bob's: %v", what, err)
		}
	}
	w.must(w.root.Delete(ctx, "bob/1"))
	if err := calls["revoke"](alice); err != nil {
		t.Errorf("revoke by alice, when the key is gone: %v", err)
	}
}

// TestLeaseWithManyPermissions: a lease has keys with permissions of their own. Its record does not name more
// and more spans.
func TestLeaseWithManyPermissions(t *testing.T) {
	w := startWithUsers(t, "alice", "bob")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	alice, bob := w.client("alice", "secret of alice"), w.client("bob", "secret of bob")
	l, err := alice.Grant(ctx, 600)
	w.must(nil, err)
	for i := range 20 {
		key := fmt.Sprintf("shared/%02d", i)
		all := clientv3.PermissionType(clientv3.PermReadWrite)
		w.must(w.root.RoleGrantPermission(ctx, "alice", key, "", all))
		w.must(alice.Put(ctx, key, "", clientv3.WithLease(l.ID)))
	}
	if spans := w.spansOf(l.ID); len(spans) > 10 {
		t.Errorf("the record names %d spans: %v", len(spans), spans)
	}
	w.must(alice.KeepAliveOnce(ctx, l.ID))
	if _, err := bob.KeepAliveOnce(ctx, l.ID); !denied(err) {
		t.Errorf("keep alive by bob: %v", err)
	}
	w.must(alice.Revoke(ctx, l.ID))
}

// scatteredKeys each need a registration, so the last one gets the widest span that the permissions allow.
var scatteredKeys = []string{"alice/aaaa", "alice/aaab", "alice/aab", "alice/ab", "alice/b"}

// TestLeasesFromBefore: the record of a lease from before there were permissions may name whole ranges. So its
// keys are listed.
func TestLeasesFromBefore(t *testing.T) {
	w := startWithUsers(t, "alice", "bob")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	w.must(w.root.AuthDisable(ctx))
	anyone := w.client("", "")
	l, err := anyone.Grant(ctx, 600)
	w.must(nil, err)
	for _, key := range scatteredKeys {
		w.must(anyone.Put(ctx, key, "", clientv3.WithLease(l.ID)))
	}
	w.must(anyone.AuthEnable(ctx))
	if spans := w.spansOf(l.ID); len(spans) != 1 || spans[0] != ids.UserSpace.String() {
		t.Errorf("the lease may have keys in %v", spans)
	}
	if _, err := w.client("bob", "secret of bob").Revoke(ctx, l.ID); !denied(err) {
		t.Errorf("revoke by bob: %v", err)
	}
	alice := w.client("alice", "secret of alice")
	w.must(alice.KeepAliveOnce(ctx, l.ID))
	w.must(alice.Revoke(ctx, l.ID))
}

// TestWatchesOfUsers: watches go on without a gap, or end with a reason, whatever becomes of their user. In
// etcd, they hung: #11954, #12385, #13577, #10131.
func TestWatchesOfUsers(t *testing.T) {
	longtest.Skip(t)
	t.Parallel()
	w := startWithUsers(t, "alice")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	alice := w.client("alice", "secret of alice")
	watch := func() clientv3.WatchChan {
		t.Helper()
		c := alice.Watch(ctx, "alice/", clientv3.WithPrefix(), clientv3.WithCreatedNotify())
		if r, ok := <-c; !ok || !r.Created {
			t.Fatalf("a watch: %v", r.Err())
		}
		return c
	}
	next := func(when string, c clientv3.WatchChan) {
		t.Helper()
		_, err := w.n.KV().Put(auth.AsNode(ctx), putOf("alice/"+when))
		w.must(nil, err)
		if r := <-c; len(r.Events) != 1 || string(r.Events[0].Kv.Key) != "alice/"+when {
			t.Errorf("%s: %d events, %v", when, len(r.Events), r.Err())
		}
	}
	old := watch()
	next("with auth", old)
	w.must(w.root.AuthDisable(ctx))
	next("without auth", old)
	w.must(w.client("", "").AuthEnable(ctx))
	next("with auth again", old)
	another := watch() // the stream's token has ended, so the client opens another stream
	next("with another token", old)
	<-another

	w.must(w.root.UserRevokeRole(ctx, "alice", "alice"))
	_, err := w.n.KV().Put(auth.AsNode(ctx), putOf("alice/held"))
	w.must(nil, err)
	w.must(w.root.UserGrantRole(ctx, "alice", "alice"))
	if r := <-old; len(r.Events) != 1 || string(r.Events[0].Kv.Key) != "alice/held" {
		t.Errorf("after a revocation and a grant: %d events, %v", len(r.Events), r.Err())
	}
	<-another

	w.must(w.root.UserDelete(ctx, "alice"))
	w.must(w.root.UserAdd(ctx, "alice", "secret of alice"))
	w.must(w.root.UserGrantRole(ctx, "alice", "alice"))
	next("with another user of that name", old)
	<-another

	w.must(w.root.UserChangePassword(ctx, "alice", "another"))
	for _, c := range []clientv3.WatchChan{old, another} {
		if r := <-c; len(r.Events) > 0 || r.Err() == nil {
			t.Errorf("after a change of the password: %d events, %v", len(r.Events), r.Err())
		}
	}
}

// TestWatchFromBefore: a client began to watch without auth. When auth is on, it logs in and goes on, if it
// has a user. Otherwise its watch ends.
func TestWatchFromBefore(t *testing.T) {
	longtest.Skip(t)
	t.Parallel()
	w := startWithUsers(t, "alice")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	w.must(w.root.AuthDisable(ctx))
	anyone := w.client("", "")
	hers := w.client("alice", "secret of alice").Watch(ctx, "alice/1", clientv3.WithCreatedNotify())
	other := anyone.Watch(ctx, "alice/1", clientv3.WithCreatedNotify())
	<-hers
	<-other
	w.must(anyone.AuthEnable(ctx))
	_, err := w.n.KV().Put(auth.AsNode(ctx), putOf("alice/1"))
	w.must(nil, err)
	if r := <-hers; len(r.Events) != 1 {
		t.Errorf("a client with a user: %d events, %v", len(r.Events), r.Err())
	}
	if r := <-other; len(r.Events) > 0 || r.Err() == nil {
		t.Errorf("a client without: %d events, %v", len(r.Events), r.Err())
	}
}

func putOf(key string) *pb.PutRequest { return &pb.PutRequest{Key: []byte(key)} }
