package chaos

import (
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/history"
	"github.com/pontoon-kv/pontoon/e2e/recipes"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// TestRecipes: clients lock, elect and move money with etcd's own concurrency package while nodes are killed.
// Package recipes describes the clients, and history.CheckContest the answers that they have to get.
func TestRecipes(t *testing.T) {
	longtest.Skip(t)
	t.Parallel() // its clients mostly wait, and it measures no throughput
	seed := begin(t)
	c := startClusterAt(t, strings.Join(recipes.Splits, ","))
	const dialTimeout = 5 * time.Second
	run, err := recipes.Start(recipes.Options{Seed: seed, Dial: func(
		_ int, leases func(pb.LeaseClient) pb.LeaseClient,
	) (*clientv3.Client, error) {
		cli, err := clientv3.New(clientv3.Config{Endpoints: c.Endpoints(), DialTimeout: dialTimeout, Logger: zap.NewNop()})
		if err != nil {
			return nil, err
		}
		_ = cli.Lease.Close()
		cli.Lease = clientv3.NewLeaseFromLeaseClient(leases(clientv3.RetryLeaseClient(cli)), cli, dialTimeout+time.Second)
		return cli, nil
	}})
	if err != nil {
		t.Fatal(err)
	}
	defer run.Close()
	kills := killLoop(t, rand.New(rand.NewPCG(seed, 0)), c, newClients(history.NewRecorder(nil)))
	r, err := run.Finish()
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("%v; %d kills", r, len(kills))
	for text, n := range r.Errors {
		t.Logf("%6d × %s", n, text)
	}
	for _, v := range r.Violations[:min(len(r.Violations), 10)] {
		t.Error(v)
	}
	if r.Counted == 0 || r.Leaders == 0 || r.Moved == 0 {
		t.Error("some recipe never worked")
	}
}
