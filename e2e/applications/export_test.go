package applications

import (
	"context"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// login returns a client of a user that host has added.
func (s *store) login(user string) *clientv3.Client {
	client, err := clientv3.New(clientv3.Config{Endpoints: s.Endpoints(), Username: user, Password: "secret", Logger: zap.NewNop()})
	must(s.t, err)
	s.t.Cleanup(func() { _ = client.Close() })
	return client
}

// TestExport restores a tenant's file in etcd and as a clone, and passes a whole snapshot through etcd and back.
func TestExport(t *testing.T) {
	needReleases(t)
	s := newStore(t, 1)
	s.host("blue", "clone")
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	blue, check := s.login("blue"), func(_ any, err error) { t.Helper(); must(t, err) }
	lease, err := blue.Grant(ctx, 600)
	must(t, err)
	seen, err := blue.Put(ctx, "a", "1", clientv3.WithLease(lease.ID))
	must(t, err)
	last, err := s.client.Put(ctx, "neighbor", "")
	must(t, err)
	check(s.admin(ctx, "snapshot", "save", "blue.db", "--namespace=/blue/", asRoot))
	check(s.admin(ctx, "snapshot", "save", "all.db", asRoot))
	ownsKey := func(tenant *clientv3.Client) {
		t.Helper()
		got, err := tenant.Get(ctx, "a")
		if must(t, err); got.Count != 1 {
			t.Fatal("the key is missing")
		}
		check(tenant.KeepAliveOnce(ctx, clientv3.LeaseID(got.Kvs[0].Lease)))
	}

	etcd := s.restoreEtcd("tenant", "blue.db")
	ownsKey(etcd.client)
	check(etcd.client.Put(ctx, "b", "2"))
	resumed := <-etcd.client.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(seen.Header.Revision+1))
	if len(resumed.Events) != 1 || resumed.Events[0].Kv.ModRevision <= last.Header.Revision {
		t.Errorf("a resumed watch gets %v, want only the put, above revision %d", resumed.Events, last.Header.Revision)
	}
	check(etcd.client.Compact(ctx, last.Header.Revision+1, clientv3.WithCompactPhysical()))
	checkEqual(t, etcd.contents("")[:1], s.contents("/blue/")[:1])

	whole := s.restoreEtcd("whole", "all.db")
	users, err := whole.login("root").UserList(ctx)
	if must(t, err); strings.Join(users.Users, " ") != "root" {
		t.Errorf("etcd has the users %v, want only root", users.Users)
	}
	must(t, whole.Nodes[0].Stop(time.Minute))
	whole.Nodes[0].Use(s.pontoon)
	whole.start()
	ownsKey(whole.login("blue"))

	check(s.admin(ctx, "adopt", "start", "clone", "--from-snapshot=blue.db", "--for-user=clone", "--new-lease-ids", "--yes", asRoot))
	s.cut("clone", asRoot)
	check(blue.Revoke(ctx, lease.ID))
	ownsKey(s.login("clone"))
}
