package chaos

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/history"
	"github.com/pontoon-kv/pontoon/e2e/proc"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

var partialFlag = flag.Int("chaos.partial", 0, "rounds of TestPartialFailures, about 20 s each")

// partialFaults are the faults of TestPartialFailures, each with the problem that status reports for it.
var partialFaults = []struct{ name, problem string }{
	{"link", "link-broken"}, {"one-way link", "link-broken"}, {"slow node", "node-slow"}, {"dead node", "node-silent"},
}

// TestPartialFailures checks that 1 to 9 real nodes serve while a fault lasts, that status names the fault,
// and that the history of the clients is correct.
//
//longtest:search -chaos.partial=3
func TestPartialFailures(t *testing.T) {
	if *partialFlag == 0 {
		t.Skip("runs only with -chaos.partial")
	}
	seed := begin(t)
	bin := binary(t)
	for round := range uint64(*partialFlag) {
		rng := rand.New(rand.NewPCG(seed+round, 0))
		size, fault := 1+rng.IntN(9), partialFaults[(seed+round)%uint64(len(partialFaults))]
		if size < 3 { // any of the faults would cost the quorum
			fault.name, fault.problem = "no fault", ""
		}
		t.Run(fmt.Sprintf("%d nodes, %s", size, fault.name), func(t *testing.T) {
			c, err := proc.NewCluster(bin, t.TempDir(), size,
				"--initial-splits", splits, "--leader-policy", "spread", "--log-level", "warn")
			if err != nil {
				t.Fatal(err)
			}
			wall := newFirewall(t, c)
			start(t, c)
			rec := history.NewRecorder(nil)
			cl := newClients(rec)
			cl.pause = 100 * time.Millisecond
			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			if err := cl.run(ctx, c.Endpoints(), 4, seed+round); err != nil {
				t.Fatal(err)
			}
			faulty := inject(t, fault.name, rng, wall)
			time.Sleep(10 * time.Second)
			for _, n := range c.Nodes {
				if n != faulty {
					checkServes(t, n, fault.problem)
				}
			}
			stop()
			cl.wg.Wait()
			ops, _ := rec.Finish()
			for _, v := range history.Check(ops) {
				t.Error(v)
			}
		})
	}
}

// inject starts a fault that lasts until the test ends. It returns the node that need not serve, if any.
func inject(t *testing.T, fault string, rng *rand.Rand, wall *firewall) (faulty *proc.Node) {
	order := rng.Perm(len(wall.nodes))
	n := wall.nodes[order[0]]
	switch fault {
	case "link":
		wall.block(order[1], order[0])
		fallthrough
	case "one-way link":
		wall.block(order[0], order[1])
	case "slow node":
		var wg sync.WaitGroup
		wg.Go(func() {
			for t.Context().Err() == nil {
				n.Pause()
				time.Sleep(470 * time.Millisecond)
				n.Resume()
				time.Sleep(30 * time.Millisecond)
			}
		})
		t.Cleanup(wg.Wait)
		return n
	case "dead node":
		if err := n.Kill(); err != nil {
			t.Fatal(err)
		}
		return n
	}
	return nil
}

// checkServes fails the test unless a node serves every kind of request and its status has a problem of the
// given kind, if that is not empty.
func checkServes(t *testing.T, n *proc.Node, problem string) {
	cli, err := clientv3.New(clientv3.Config{Endpoints: []string{n.Client}, Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = cli.Close() }()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := useEverything(ctx, cli); err != nil {
		t.Fatalf("%s: %v", n.Name, err)
	}
	for admin := pontoonpb.NewAdminClient(cli.ActiveConnection()); problem != ""; time.Sleep(200 * time.Millisecond) {
		o, err := admin.Overview(ctx, &pontoonpb.OverviewRequest{})
		for _, p := range o.GetProblems() {
			if p.Kind == problem {
				t.Logf("%s: %s", n.Name, p.Text)
				return
			}
		}
		if ctx.Err() != nil {
			t.Fatalf("%s: status has no problem %s: %v", n.Name, problem, err)
		}
	}
}

// useEverything grants a lease, lists and watches all ranges, and saves a snapshot. Its keys lie outside
// those of the history.
func useEverything(ctx context.Context, cli *clientv3.Client) error {
	lease, err := cli.Grant(ctx, 600)
	if err != nil {
		return fmt.Errorf("grant: %w", err)
	}
	list, err := cli.Get(ctx, "", clientv3.WithPrefix())
	if err != nil {
		return fmt.Errorf("list: %w", err)
	}
	events := cli.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(list.Header.Revision+1))
	for _, key := range []string{"0", "z"} { // in the first range and in the last
		put, err := cli.Put(ctx, key, "v", clientv3.WithLease(lease.ID))
		if err != nil {
			return fmt.Errorf("put: %w", err)
		}
		for seen := int64(0); seen < put.Header.Revision; {
			resp, ok := <-events
			if !ok || resp.Err() != nil {
				return fmt.Errorf("watch: %w", errors.Join(resp.Err(), ctx.Err()))
			}
			for _, ev := range resp.Events {
				seen = ev.Kv.ModRevision
			}
		}
	}
	if _, err := cli.Revoke(ctx, lease.ID); err != nil {
		return fmt.Errorf("revoke: %w", err)
	}
	snapshot, err := cli.SnapshotWithVersion(ctx)
	if err != nil {
		return fmt.Errorf("snapshot: %w", err)
	}
	_, err = io.Copy(io.Discard, snapshot.Snapshot)
	return errors.Join(err, snapshot.Snapshot.Close())
}
