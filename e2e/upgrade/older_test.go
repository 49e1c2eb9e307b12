package upgrade

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/internal/checkout"
	"github.com/pontoon-kv/pontoon/e2e/proc"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// remedy is part of the error with which a node rejects a peer that is older than 0.9.0.
const remedy = "for a rolling upgrade, first take all nodes through each release to 0.9.0"

// newestRejected is the newest release that cannot be a peer.
const newestRejected = checkout.Release9

// baselineRelease is the release whose features the current code enables without finish-upgrade.
const baselineRelease = checkout.Release9

// releasesThrough returns a release and all earlier ones.
func releasesThrough(newest string) []string {
	releases := checkout.Releases()
	return releases[:slices.Index(releases, newest)+1]
}

// createdSince reports whether the cluster began on a release or a later one.
func (c *cluster) createdSince(release string) bool {
	return slices.Index(checkout.Releases(), c.release) >= slices.Index(checkout.Releases(), release)
}

// onReleases runs a test on a cluster of each release.
func onReleases(t *testing.T, releases []string, test func(c *cluster, l *ledger)) {
	for _, release := range releases {
		t.Run(release, func(t *testing.T) {
			c := start(t, release, 3, func(c *cluster) string { return c.last })
			l := &ledger{c: c, acked: map[string]int64{}}
			l.write(c.Nodes, 50)
			test(c, l)
		})
	}
}

// TestOlderPeerIsRejected attempts a rolling upgrade. Whichever release has the quorum keeps serving, and both sides log
// the remedy. An upgraded node can go back as long as the old nodes have the quorum, and an old one can always go forward.
func TestOlderPeerIsRejected(t *testing.T) {
	exitWhenRejected := releasesThrough(checkout.Release3) // later ones keep dialing
	onReleases(t, releasesThrough(newestRejected), func(c *cluster, l *ledger) {
		c.stop(c.Nodes[:1])
		c.launch(c.Nodes[:1], c.now)
		c.awaitRemedy(c.Nodes)
		l.write(c.Nodes[1:], 50)

		c.restart(0, c.last)
		l.verify(c.Nodes)

		c.stop(c.Nodes[:2])
		c.launch(c.Nodes[:2], c.now)
		c.awaitReady(c.Nodes[:2])
		l.write(c.Nodes[:2], 50)
		if err := c.Nodes[2].Kill(); err != nil { // the first release can hang in a shutdown without a quorum
			c.t.Fatal(err)
		}
		if slices.Contains(exitWhenRejected, c.release) {
			c.launch(c.Nodes[2:], c.last)
			if err := c.Nodes[2].WaitReady(c.ctx); err == nil || c.Nodes[2].ExitCode() <= 0 || !strings.Contains(c.Nodes[2].LogTail(1), remedy) {
				c.t.Errorf("the old node does not exit with the remedy: %v", err)
			}
		}

		c.launch(c.Nodes[2:], c.now)
		c.awaitReady(c.Nodes)
		c.well()
		l.verify(c.Nodes)
		c.equal()
	})
}

// TestOlderNodeCannotJoin: the node logs the remedy, which works on its data directory.
func TestOlderNodeCannotJoin(t *testing.T) {
	c := start(t, newestRejected, 1, func(c *cluster) string { return c.last })
	c.restart(0, c.now)
	if _, err := c.Join(); err != nil { // with the release that created the cluster
		t.Fatal(err)
	}
	c.awaitRemedy(c.Nodes)
	if err := c.Nodes[1].Kill(); err != nil {
		t.Fatal(err)
	}
	c.launch(c.Nodes[1:], c.now)
	c.awaitReady(c.Nodes)
	c.well()
}

// TestFullRestart kills all nodes under load, so that their logs have entries that are not applied, and starts
// them on the current code. That enables the baseline at once, and the later features with finish-upgrade.
func TestFullRestart(t *testing.T) {
	onReleases(t, checkout.Releases(), func(c *cluster, l *ledger) {
		l.crashUnderLoad()
		c.launch(c.Nodes, c.now)
		c.awaitReady(c.Nodes)
		c.well()
		l.verify(c.Nodes)
		l.write(c.Nodes, 50)

		c.checkBaseline(c.Nodes)
		if !c.createdSince(baselineRelease) {
			c.keptOut(c.Nodes[2])
			c.well()
		}
		c.checkOperatorRole(c.createdSince(checkout.Release10))
		c.finish()
		c.checkOperatorRole(true)
		l.write(c.Nodes, 50)
		if c.gainsFeatures() {
			c.keptOut(c.Nodes[2])
		} else {
			c.restart(2, c.last)
		}
		c.well()
		l.verify(c.Nodes)
		c.equal()
	})
}

// TestFullRestartWithNodeDown starts two nodes of three, in clusters that never finalized their last upgrade. They must
// not wait for the third, which joins later.
func TestFullRestartWithNodeDown(t *testing.T) {
	for _, history := range []struct{ created, restarted string }{
		{checkout.Release1, checkout.Latest},
		{checkout.Release5, checkout.Release8},
		{checkout.Release5, checkout.Latest},
		{checkout.Release9, checkout.Latest},
	} {
		t.Run(history.created+" on "+history.restarted, func(t *testing.T) {
			c := start(t, history.created, 3, func(c *cluster) string { return c.last })
			l := &ledger{c: c, acked: map[string]int64{}}
			l.crashUnderLoad()
			c.launch(c.Nodes, build(t, history.restarted))
			c.awaitReady(c.Nodes)
			l.crashUnderLoad()

			late, others := c.Nodes[:1], c.Nodes[1:]
			c.launch(others, c.now)
			c.awaitReady(others)
			l.verify(others)
			l.write(others, 50)
			c.checkBaseline(others)

			c.launch(late, c.now)
			c.awaitReady(late)
			c.well()
			l.verify(c.Nodes)
			c.equal()

			c.checkOperatorRole(false)
			c.finish()
			c.checkOperatorRole(true)
		})
	}
}

// checkBaseline checks two features that the first release lacks: roles, and the history of a key that one transaction
// deletes and puts.
func (c *cluster) checkBaseline(nodes []*proc.Node) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.ctx, 10*time.Second)
	defer cancel()
	cli := c.client(nodes)
	if _, err := cli.RoleAdd(ctx, "baseline"); err != nil {
		c.t.Errorf("failed to add a role: %v", err)
	}
	const key = "~replaced" // the last one
	if _, err := cli.Put(ctx, key, "before"); err != nil {
		c.t.Fatal(err)
	}
	txn, err := cli.Txn(ctx).Then(clientv3.OpDelete(key, clientv3.WithFromKey()), clientv3.OpPut(key, "after")).Commit()
	if err != nil {
		c.t.Fatal(err)
	}
	past := <-cli.Watch(ctx, key, clientv3.WithRev(txn.Header.Revision))
	if past.Err() != nil || len(past.Events) != 2 {
		c.t.Errorf("a replay returns %v, want 2 events: %v", past.Events, past.Err())
	}
}

// checkOperatorRole checks whether a feature of 0.9.0, which is not in the baseline, is enabled.
func (c *cluster) checkOperatorRole(enabled bool) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.ctx, 10*time.Second)
	defer cancel()
	cli := c.client(c.Nodes)
	user := fmt.Sprint(time.Now().UnixNano())
	if _, err := cli.UserAddWithOptions(ctx, user, "", &clientv3.UserAddOptions{NoPassword: true}); err != nil {
		c.t.Fatal(err)
	}
	_, err := cli.UserGrantRole(ctx, user, "pontoon:operator")
	if enabled && err != nil {
		c.t.Errorf("failed to grant the operator role: %v", err)
	}
	if !enabled && (err == nil || !strings.Contains(err.Error(), "finish-upgrade")) {
		c.t.Errorf("granting the operator role: got %v, want it to wait for finish-upgrade", err)
	}
}

// awaitRemedy waits until each node has logged the remedy.
func (c *cluster) awaitRemedy(nodes []*proc.Node) {
	c.t.Helper()
	end := time.Now().Add(time.Minute)
	for _, n := range nodes {
		for !strings.Contains(n.LogTail(1000), remedy) {
			if time.Now().After(end) {
				c.t.Fatalf("%s does not log the remedy", n.Name)
			}
			time.Sleep(100 * time.Millisecond)
		}
	}
}

func (c *cluster) client(nodes []*proc.Node) *clientv3.Client {
	c.t.Helper()
	return c.dial(endpoints(nodes))
}

func (c *cluster) dial(urls []string) *clientv3.Client {
	c.t.Helper()
	cli, err := clientv3.New(clientv3.Config{Endpoints: urls, Logger: zap.NewNop()})
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { _ = cli.Close() })
	return cli
}

// ledger writes transactions over two ranges, and remembers those that were acknowledged.
type ledger struct {
	c *cluster

	mu    sync.Mutex
	next  int
	acked map[string]int64 // revisions, by the common suffix of the two keys
}

// The ledger's keys are before and after all initial splits.
const lowKeys, highKeys = "!ledger/", "~ledger/"

// put attempts one transaction, and returns the number of acknowledged ones.
func (l *ledger) put(ctx context.Context, cli *clientv3.Client) int {
	l.mu.Lock()
	l.next++
	name := fmt.Sprint(l.next)
	l.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	resp, err := cli.Txn(ctx).Then(clientv3.OpPut(lowKeys+name, name), clientv3.OpPut(highKeys+name, name)).Commit()
	l.mu.Lock()
	defer l.mu.Unlock()
	if err == nil {
		l.acked[name] = resp.Header.Revision
	}
	return len(l.acked)
}

// write returns once n more transactions are acknowledged.
func (l *ledger) write(nodes []*proc.Node, n int) {
	l.c.t.Helper()
	ctx, cancel := context.WithTimeout(l.c.ctx, time.Minute)
	defer cancel()
	cli := l.c.client(nodes)
	for want := l.put(ctx, cli) + n; l.put(ctx, cli) < want; time.Sleep(time.Millisecond) {
		if ctx.Err() != nil {
			l.c.t.Fatalf("%v do not accept writes", endpoints(nodes))
		}
	}
}

// crashUnderLoad kills all nodes while transactions are in flight.
func (l *ledger) crashUnderLoad() {
	ctx, cancel := context.WithCancel(l.c.ctx)
	var writers sync.WaitGroup
	defer writers.Wait()
	defer cancel()
	cli := l.c.client(l.c.Nodes)
	for range 16 {
		writers.Go(func() {
			for ctx.Err() == nil {
				l.put(ctx, cli)
			}
		})
	}
	l.write(l.c.Nodes, 500)
	for _, n := range l.c.Nodes {
		n.Pause() // so that none sees another one die
	}
	for _, n := range l.c.Nodes {
		if err := n.Kill(); err != nil {
			l.c.t.Fatal(err)
		}
	}
}

// verify checks that each node reads every acknowledged transaction at its revision, and no half of any other.
func (l *ledger) verify(nodes []*proc.Node) {
	t := l.c.t
	t.Helper()
	for i, n := range nodes {
		resp, err := l.c.client(nodes[i:i+1]).Txn(l.c.ctx).
			Then(clientv3.OpGet(lowKeys, clientv3.WithPrefix()), clientv3.OpGet(highKeys, clientv3.WithPrefix())).Commit()
		if err != nil {
			t.Fatalf("%s: %v", n.Name, err)
		}
		low, high := map[string]int64{}, map[string]int64{}
		for j, half := range []map[string]int64{low, high} {
			for _, kv := range resp.Responses[j].GetResponseRange().Kvs {
				half[string(kv.Value)] = kv.ModRevision
			}
		}
		if !maps.Equal(low, high) {
			t.Errorf("%s reads half of a transaction: the ranges have %d and %d keys", n.Name, len(low), len(high))
		}
		for name, revision := range l.acked {
			if low[name] != revision {
				t.Fatalf("%s reads transaction %s at revision %d, want %d", n.Name, name, low[name], revision)
			}
		}
	}
}
