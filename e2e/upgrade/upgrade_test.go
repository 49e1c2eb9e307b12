package upgrade

import (
	"context"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/internal/checkout"
	"github.com/pontoon-kv/pontoon/e2e/proc"
	"github.com/pontoon-kv/pontoon/e2e/recipes"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

var (
	wanted  = flag.Bool("upgrade.run", false, "run the test, which takes a few minutes")
	etcdctl = flag.String("upgrade.etcdctl", "", "program that is one of the clients")
	current = flag.String("upgrade.bin", "", "pontoon `file` to upgrade to (default: built from here)")
)

// cluster is a cluster whose nodes change their release.
type cluster struct {
	*proc.Cluster
	binaries
	t   *testing.T
	ctx context.Context
}

// binaries are those of a release and of the current code.
type binaries struct{ last, now string }

// built builds the current code, in the first test. TestMain removes builtIn.
var (
	builtIn string
	built   = sync.OnceValues(func() (bin string, err error) {
		if *current != "" {
			return *current, nil
		}
		if builtIn, err = os.MkdirTemp("", "pontoon-upgrade-"); err != nil {
			return "", err
		}
		return proc.Build(builtIn)
	})
)

func TestMain(m *testing.M) {
	code := m.Run()
	if builtIn != "" {
		_ = os.RemoveAll(builtIn)
	}
	os.Exit(code)
}

// start builds a released commit and the current code, and starts nodes of one of them.
func start(t *testing.T, commit string, nodes int, release func(c *cluster) string) *cluster {
	t.Helper()
	return startSplit(t, commit, nodes, release, slices.Sorted(slices.Values(slices.Concat(recipes.Splits, prefixes))))
}

// startSplit is start with other initial splits, and more flags.
func startSplit(t *testing.T, commit string, nodes int, release func(c *cluster) string, splits []string, flags ...string) *cluster {
	t.Helper()
	if !*wanted {
		t.Skip("only with -upgrade.run, as .ci/upgrade has it")
	}
	last, err := checkout.Build(commit, t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	now, err := built()
	if err != nil {
		t.Fatal(err)
	}
	c := &cluster{binaries: binaries{last, now}, t: t}
	args := append([]string{"--initial-splits", strings.Join(splits, ","), "--log-level", "warn"}, flags...)
	pc, err := proc.NewCluster(release(c), t.TempDir(), nodes, args...)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 8*time.Minute)
	t.Cleanup(cancel)
	t.Cleanup(func() {
		pc.Stop()
		if t.Failed() {
			for _, n := range pc.Nodes {
				t.Logf("%s:\n%s", n.Name, n.LogTail(15))
			}
		}
	})
	if err := pc.Start(ctx); err != nil {
		t.Fatal(err)
	}
	c.Cluster, c.ctx = pc, ctx
	return c
}

// pontoon runs an operator's command of this release, and returns its output.
func (c *cluster) pontoon(args ...string) (string, error) { return c.pontoonAt(c.Nodes, args...) }

// pontoonAt asks only some nodes. Those of the last release do not have all commands.
func (c *cluster) pontoonAt(nodes []*proc.Node, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(c.ctx, time.Minute)
	defer cancel()
	var urls []string
	for _, n := range nodes {
		urls = append(urls, n.Client)
	}
	args = append(args, "--endpoints", strings.Join(urls, ","))
	out, err := exec.CommandContext(ctx, c.now, args...).CombinedOutput()
	if err != nil {
		err = fmt.Errorf("pontoon %s: %w\n%s", strings.Join(args, " "), err, out)
	}
	return string(out), err
}

func (c *cluster) must(args ...string) string {
	c.t.Helper()
	out, err := c.pontoon(args...)
	if err != nil {
		c.t.Fatal(err)
	}
	return out
}

// try reports an error of a command, and goes on. What clients do can be in the way of a merge for a moment.
func (c *cluster) try(nodes []*proc.Node, args ...string) {
	c.t.Helper()
	for end := time.Now().Add(20 * time.Second); ; time.Sleep(50 * time.Millisecond) {
		_, err := c.pontoonAt(nodes, args...)
		if err == nil {
			return
		}
		if !strings.Contains(err.Error(), "cannot be changed now") || time.Now().After(end) {
			c.t.Error(err)
			return
		}
	}
}

// well waits until cluster status finds nothing wrong: all replicas have caught up.
func (c *cluster) well() {
	c.t.Helper()
	for end := time.Now().Add(time.Minute); ; time.Sleep(200 * time.Millisecond) {
		_, err := c.pontoon("cluster", "status")
		if err == nil {
			return
		}
		if time.Now().After(end) {
			c.t.Fatal(err)
		}
	}
}

// move drains a node and restarts it with another release, as docs/operate/rolling-upgrades-and-rollback.md says.
func (c *cluster) move(i int, bin string) {
	c.t.Helper()
	name := c.Nodes[i].Name
	c.must("node", "drain", name, "--yes")
	c.restart(i, bin)
	c.must("node", "undrain", name, "--yes")
	c.well()
}

// restart stops a node and starts it with another release, as a service manager does.
func (c *cluster) restart(i int, bin string) {
	c.t.Helper()
	n, began, release := c.Nodes[i], time.Now(), "this release"
	if bin == c.last {
		release = "the last release"
	}
	if err := n.Stop(30 * time.Second); err != nil {
		c.t.Fatal(err)
	}
	n.Use(bin)
	if err := n.Start(); err != nil {
		c.t.Fatal(err)
	}
	if err := n.WaitReady(c.ctx); err != nil {
		c.t.Fatal(err)
	}
	c.t.Logf("%s runs %s after %v", n.Name, release, time.Since(began).Round(time.Millisecond))
}

// startRecipes starts clients that lock, elect leaders and keep leases alive.
func (c *cluster) startRecipes() *recipes.Run {
	c.t.Helper()
	const dialTimeout = 5 * time.Second
	run, err := recipes.Start(recipes.Options{Seed: 1, Dial: func(
		_ int, leases func(pb.LeaseClient) pb.LeaseClient,
	) (*clientv3.Client, error) {
		cli, err := clientv3.New(
			clientv3.Config{Endpoints: c.Endpoints(), DialTimeout: dialTimeout, Logger: zap.NewNop()},
		)
		if err != nil {
			return nil, err
		}
		_ = cli.Lease.Close()
		cli.Lease = clientv3.NewLeaseFromLeaseClient(
			leases(clientv3.RetryLeaseClient(cli)),
			cli,
			dialTimeout+time.Second,
		)
		return cli, nil
	}})
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(run.Close)
	return run
}

// TestUpgrade upgrades a cluster of the first release.
func TestUpgrade(t *testing.T) {
	c := start(t, checkout.Release1, 3, func(c *cluster) string { return c.last })
	c.upgradeUnderLoad(c.mixed, c.finish)
}

// upgradeUnderLoad upgrades two of three nodes, rolls them back, and then upgrades all, while clients must
// notice nothing. It calls mixed with the upgraded nodes after each stage, and finish at the end.
func (c *cluster) upgradeUnderLoad(mixed func(upgraded []*proc.Node), finish func()) {
	t := c.t
	l, err := startLoad(c.Endpoints())
	if err != nil {
		t.Fatal(err)
	}
	if *etcdctl != "" {
		l.writing.Go(func() { l.runEtcdctl(*etcdctl) })
	}
	run := c.startRecipes()
	c.move(0, c.now)
	mixed(c.Nodes[:1])
	c.move(1, c.now)
	mixed(c.Nodes[:2])
	c.move(1, c.last)
	c.move(0, c.last)
	for i := range c.Nodes {
		c.restart(i, c.now) // without drain
		c.well()
	}
	mixed(c.Nodes)
	c.well()
	finish()
	c.equal()
	report, err := run.Finish()
	if err != nil {
		t.Fatal(err)
	}
	t.Log(report)
	for text, n := range report.Errors {
		t.Logf("%6d × %s", n, text)
	}
	for _, v := range report.Violations[:min(len(report.Violations), 10)] {
		t.Error(v)
	}
	wrong, err := l.finish()
	if err != nil {
		t.Error(err)
	}
	for _, text := range wrong[:min(len(wrong), 20)] {
		t.Error(text)
	}
	t.Log(l.summary())
}

// mixed uses what this release has and the last one has not, at the nodes that run it, while all nodes may
// still go back. It may be refused, or must leave nothing that the last release cannot read.
func (c *cluster) mixed(at []*proc.Node) {
	c.t.Helper()
	for _, n := range at {
		c.streams(n, len(at)-1)
	}
	began := time.Now()
	where := filepath.Join(c.t.TempDir(), "x")
	c.try(at, "snapshot", "save", where+".db")
	if len(at) > 1 { // the sequencer's node makes backups, and the last one to be upgraded is not that node
		c.try(at, "backup", "create", where)
	}
	c.try(at, "backup", "schedule", where, "--every", "1m")
	c.try(at, "quota", "set", "/tenant/", "--keys", "1000")
	c.try(at, "quota", "list")
	c.try(at, "audit")
	c.try(at, "memory")
	c.try(at, "range", "split", "k/load/3", "--yes")
	c.try(at, "range", "merge", "k", "--yes")
	cli, err := clientv3.New(clientv3.Config{Endpoints: []string{at[0].Client}, Logger: zap.NewNop()})
	if err != nil {
		c.t.Fatal(err)
	}
	defer func() { _ = cli.Close() }()
	ctx, cancel := context.WithTimeout(c.ctx, 10*time.Second)
	defer cancel()
	if _, err := cli.RoleAdd(ctx, "r"); err == nil || !strings.Contains(err.Error(), "finish-upgrade") {
		c.t.Errorf("a role was added before the end of the upgrade: %v", err)
	}
	c.replace(ctx, cli, 1)
	if len(at) < len(c.Nodes) {
		out, err := c.pontoonAt(at, "cluster", "finish-upgrade", "--yes")
		if err == nil || !strings.Contains(out, "earlier release") {
			c.t.Errorf("the upgrade was finished although nodes run the last release: %v\n%s", err, out)
		}
	}
	c.t.Logf(
		"new commands with %d nodes of this release took %v",
		len(at),
		time.Since(began).Round(time.Millisecond),
	)
}

// replace deletes a key and puts it again in one transaction. Every node has to be able to read it. Watchers
// of the past get some of its versions.
func (c *cluster) replace(ctx context.Context, cli *clientv3.Client, versions int) {
	c.t.Helper()
	const key = "~replaced" // the last one
	_, err := cli.Put(ctx, key, "before")
	if err != nil {
		c.t.Fatal(err)
	}
	both := []clientv3.Op{clientv3.OpDelete(key, clientv3.WithFromKey()), clientv3.OpPut(key, "after")}
	txn, err := cli.Txn(ctx).Then(both...).Commit()
	if err != nil {
		c.t.Fatal(err)
	}
	for _, n := range c.Nodes {
		one, err := clientv3.New(clientv3.Config{Endpoints: []string{n.Client}, Logger: zap.NewNop()})
		if err != nil {
			c.t.Fatal(err)
		}
		resp, err := one.Get(ctx, key)
		if err != nil || len(resp.Kvs) != 1 || string(resp.Kvs[0].Value) != "after" {
			c.t.Errorf("%s reads a replaced version: %v, %v", n.Name, resp, err)
		}
		_ = one.Close()
	}
	watch, cancel := context.WithCancel(ctx)
	defer cancel()
	past := <-cli.Watch(watch, key, clientv3.WithRev(txn.Header.Revision))
	if past.Err() != nil || len(past.Events) != versions {
		c.t.Errorf("a watcher of the past gets %v, not %d versions: %v", past.Events, versions, past.Err())
	}
}

// streams waits until a node of this release sends plain frames to the others of this release, and uses gRPC
// to those of the last one.
func (c *cluster) streams(n *proc.Node, others int) {
	c.t.Helper()
	count := func() (plain, all int) {
		resp, err := http.Get(n.Client + "/metrics")
		if err != nil {
			c.t.Fatal(err)
		}
		defer func() { _ = resp.Body.Close() }()
		text, err := io.ReadAll(resp.Body)
		if err != nil {
			c.t.Fatal(err)
		}
		for line := range strings.Lines(string(text)) {
			if strings.HasPrefix(line, `pontoon_transport_streams{class="raft"`) {
				all++
				if strings.Contains(line, `protocol="frames"`) {
					plain++
				}
			}
		}
		return plain, all
	}
	for end := time.Now().Add(20 * time.Second); ; time.Sleep(100 * time.Millisecond) {
		plain, all := count()
		if plain == others && all == len(c.Nodes)-1 {
			return
		}
		if time.Now().After(end) {
			c.t.Errorf("%s has %d streams, %d of them with plain frames; %d others have this release",
				n.Name, all, plain, others)
			return
		}
	}
}

// finish ends the upgrade, and looks whether a node of the last release is kept out.
func (c *cluster) finish() {
	c.t.Helper()
	if out := c.must("cluster", "status"); !strings.Contains(out, "finish-upgrade") {
		c.t.Errorf("the status does not say what the upgrade waits for:\n%s", out)
	}
	if out := c.must("version", "--cluster"); !strings.Contains(out, "not finalized") {
		c.t.Errorf("the status does not say that the upgrade is not finished:\n%s", out)
	}
	c.t.Log(c.must("cluster", "finish-upgrade", "--yes"))
	if out := c.must("version", "--cluster"); strings.Contains(out, "upgrade") {
		c.t.Errorf("the status after the end of the upgrade:\n%s", out)
	}
	cli, err := clientv3.New(clientv3.Config{Endpoints: c.Endpoints(), Logger: zap.NewNop()})
	if err != nil {
		c.t.Fatal(err)
	}
	defer func() { _ = cli.Close() }()
	if _, err := cli.RoleAdd(c.ctx, "r"); err != nil {
		c.t.Errorf("no role can be added after the end of the upgrade: %v", err)
	}
	c.replace(c.ctx, cli, 2)
	c.keptOut(c.Nodes[2])
	c.well()
}

// keptOut starts a node with the last release, which has to refuse its data, and then with this one again.
func (c *cluster) keptOut(n *proc.Node) {
	c.t.Helper()
	if err := n.Stop(30 * time.Second); err != nil {
		c.t.Fatal(err)
	}
	n.Use(c.last)
	if err := n.Start(); err != nil {
		c.t.Fatal(err)
	}
	// It stops at the engine's format or at the catalog, depending on whether the node had switched formats.
	if err := n.WaitReady(c.ctx); err == nil ||
		!strings.Contains(err.Error(), "newer version") && !strings.Contains(err.Error(), "run a newer build") {
		c.t.Errorf("the last release does not refuse the data: %v", err)
	}
	n.Use(c.now)
	if err := n.Start(); err != nil {
		c.t.Fatal(err)
	}
	if err := n.WaitReady(c.ctx); err != nil {
		c.t.Fatal(err)
	}
}

// equal checks that all replicas of each range have the same data.
func (c *cluster) equal() {
	c.t.Helper()
	c.t.Log(c.must("range", "check"))
}

// TestNewCluster: a cluster that is new from this release needs no end of an upgrade.
func TestNewCluster(t *testing.T) {
	c := start(t, checkout.Release1, 1, func(c *cluster) string { return c.now })
	if out := c.must("cluster", "finish-upgrade"); !strings.Contains(out, "Nothing to finalize") {
		t.Errorf("finish-upgrade says: %s", out)
	}
	c.keptOut(c.Nodes[0])
}
