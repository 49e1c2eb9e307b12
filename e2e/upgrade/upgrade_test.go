package upgrade

import (
	"context"
	"flag"
	"fmt"
	"math"
	"os"
	"os/exec"
	"regexp"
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
	release string // the commit of binaries.last
	t       *testing.T
	ctx     context.Context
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

// newestWithFewerFeatures is the newest release that lacks one of the features in placement/catalog/features.go.
const newestWithFewerFeatures = checkout.Release10

// gainsFeatures reports whether the upgrade has anything to finalize.
func (c *cluster) gainsFeatures() bool {
	return slices.Index(checkout.Releases(), c.release) <= slices.Index(checkout.Releases(), newestWithFewerFeatures)
}

// build returns the binary of a released commit.
func build(t *testing.T, commit string) string {
	t.Helper()
	bin, err := checkout.Build(commit, t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	return bin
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
	last := build(t, commit)
	now, err := built()
	if err != nil {
		t.Fatal(err)
	}
	c := &cluster{binaries: binaries{last, now}, release: commit, t: t}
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
	return c.command(c.now, nodes, args...)
}

// command runs an operator's command of any release.
func (c *cluster) command(bin string, nodes []*proc.Node, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(c.ctx, time.Minute)
	defer cancel()
	args = append(args, "--endpoints", strings.Join(endpoints(nodes), ","))
	out, err := exec.CommandContext(ctx, bin, args...).CombinedOutput()
	if err != nil {
		err = fmt.Errorf("pontoon %s: %w\n%s", strings.Join(args, " "), err, out)
	}
	return string(out), err
}

func endpoints(nodes []*proc.Node) (urls []string) {
	for _, n := range nodes {
		urls = append(urls, n.Client)
	}
	return urls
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
	if bin != c.now {
		release = "an earlier release"
	}
	c.stop(c.Nodes[i : i+1])
	c.launch(c.Nodes[i:i+1], bin)
	c.awaitReady(c.Nodes[i : i+1])
	c.t.Logf("%s runs %s after %v", n.Name, release, time.Since(began).Round(time.Millisecond))
}

func (c *cluster) stop(nodes []*proc.Node) {
	c.t.Helper()
	for _, n := range nodes {
		if err := n.Stop(30 * time.Second); err != nil {
			c.t.Fatal(err)
		}
	}
}

// launch starts stopped nodes with a binary, and does not wait for them.
func (c *cluster) launch(nodes []*proc.Node, bin string) {
	c.t.Helper()
	for _, n := range nodes {
		n.Use(bin)
		if err := n.Start(); err != nil {
			c.t.Fatal(err)
		}
	}
}

func (c *cluster) awaitReady(nodes []*proc.Node) {
	c.t.Helper()
	for _, n := range nodes {
		if err := n.WaitReady(c.ctx); err != nil {
			c.t.Fatal(err)
		}
	}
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

// upgradeUnderLoad upgrades all nodes, rolls them back, and upgrades them again, while clients must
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
	run, bank := c.startRecipes(), c.startBank(l)
	bank.awaitBatches()
	// One old node could hold all leaders, so only a complete upgrade ensures that the current code leads before the rollback.
	for i := range c.Nodes {
		c.move(i, c.now)
		bank.awaitBatches()
		if i < len(c.Nodes)-1 {
			mixed(c.Nodes[:i+1])
		}
	}
	for i := range slices.Backward(c.Nodes) {
		c.move(i, c.last)
		bank.awaitBatches()
	}
	for i := range c.Nodes {
		c.restart(i, c.now) // without drain
		c.well()
	}
	mixed(c.Nodes)
	c.well()
	finish()
	bank.awaitBatches()
	c.equal()
	for _, n := range c.Nodes { // before finalization, a false alarm is only logged
		if strings.Contains(n.LogTail(math.MaxInt32), "an old copy") {
			t.Errorf("%s has taken an intact disk for an old copy", n.Name)
		}
	}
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
	c.finishLoad(l)
}

// finishLoad stops a load, and reports what its clients must not have seen.
func (c *cluster) finishLoad(l *load) {
	c.t.Helper()
	wrong, err := l.finish()
	if err != nil {
		c.t.Error(err)
	}
	for _, text := range wrong[:min(len(wrong), 20)] {
		c.t.Error(text)
	}
	c.t.Log(l.summary())
}

// finish finalizes the upgrade.
func (c *cluster) finish() {
	c.t.Helper()
	if !c.gainsFeatures() {
		c.awaitFinishUpgrade(c.Nodes, "Nothing to finalize")
		return
	}
	if out := c.must("cluster", "status"); !strings.Contains(out, "finish-upgrade") {
		c.t.Errorf("the status does not say what the upgrade waits for:\n%s", out)
	}
	// Nodes report every 2 s, so one that has just restarted may still be listed with its previous version.
	out := c.must("version", "--cluster")
	for end := time.Now().Add(10 * time.Second); !strings.Contains(out, "not finalized"); out = c.must("version", "--cluster") {
		if time.Now().After(end) {
			c.t.Errorf("the status does not say that the upgrade is not finished:\n%s", out)
			break
		}
		time.Sleep(200 * time.Millisecond)
	}
	c.t.Log(c.must("cluster", "finish-upgrade", "--yes"))
	if out := c.must("version", "--cluster"); strings.Contains(out, "upgrade") {
		c.t.Errorf("the status after the end of the upgrade:\n%s", out)
	}
}

// awaitFinishUpgrade repeats finish-upgrade until it prints want. Without new features, its answer depends on the
// versions that the nodes report every 2 s.
func (c *cluster) awaitFinishUpgrade(nodes []*proc.Node, want string) {
	c.t.Helper()
	for end := time.Now().Add(20 * time.Second); ; time.Sleep(200 * time.Millisecond) {
		out, _ := c.pontoonAt(nodes, "cluster", "finish-upgrade", "--dry-run")
		if strings.Contains(out, want) {
			return
		}
		if time.Now().After(end) {
			c.t.Fatalf("finish-upgrade does not print %q; after adding a feature, update newestWithFewerFeatures:\n%s", want, out)
		}
	}
}

// keptOut starts a node with the last release, which has to refuse its data, and then with this one again.
func (c *cluster) keptOut(n *proc.Node) {
	c.t.Helper()
	nodes := []*proc.Node{n}
	c.stop(nodes)
	c.launch(nodes, c.last)
	// It stops at the engine's format or at the catalog, depending on whether the node had switched formats.
	refusal := regexp.MustCompile("newer version|run a newer build|later release")
	if err := n.WaitReady(c.ctx); err == nil || !refusal.MatchString(err.Error()) {
		c.t.Errorf("the last release does not refuse the data: %v", err)
	}
	c.launch(nodes, c.now)
	c.awaitReady(nodes)
}

// equal checks that all replicas of each range have the same data.
func (c *cluster) equal() {
	c.t.Helper()
	c.t.Log(c.must("range", "check"))
}

// TestNewCluster: a cluster that is new from this release needs no end of an upgrade.
func TestNewCluster(t *testing.T) {
	c := start(t, newestWithFewerFeatures, 1, func(c *cluster) string { return c.now })
	if out := c.must("cluster", "finish-upgrade"); !strings.Contains(out, "Nothing to finalize") {
		t.Errorf("finish-upgrade says: %s", out)
	}
	c.keptOut(c.Nodes[0])
}
