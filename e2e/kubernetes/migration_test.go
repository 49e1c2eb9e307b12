package kubernetes

import (
	"context"
	"crypto/rand"
	"errors"
	"flag"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/proc"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	core "k8s.io/api/core/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"
)

var (
	migrateMiB = flag.Int("migrate-mib", 8, "MiB of further data in the etcd of TestMigration")
	toolsDir   = flag.String("etcd-dir", "", "a `directory` with etcd and etcdutl (default: built from their modules)")
)

// downtimeMax is the goal for 1 GiB on two cores.
const downtimeMax = time.Minute

func check(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// tool returns the path of one of etcd's programs.
func tool(t *testing.T, name, pkg string) string {
	if *toolsDir != "" {
		return filepath.Join(*toolsDir, name)
	}
	bin := filepath.Join(t.TempDir(), name)
	build := exec.Command("go", "build", "-o", bin, pkg)
	build.Dir = filepath.Join("..", "peers", "tools")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("failed to build %s: %v\n%s", name, err, out)
	}
	return bin
}

// TestMigration replaces the three etcd members of a running apiserver in place, while objects change. The
// apiserver's watches resume without a relist. Then the data goes back to etcd, with the same hash.
func TestMigration(t *testing.T) {
	etcd, etcdutl := tool(t, "etcd", "go.etcd.io/etcd/server/v3"), tool(t, "etcdutl", "go.etcd.io/etcd/etcdutl/v3")
	pontoon := pontoonBinary(t)
	ctx, c, a, w := begin(t, etcd, "--quota-backend-bytes=8589934592")
	fill(ctx, t, c)
	check(t, w.change(ctx, 0, *objects, "on etcd"), w.check(ctx))
	before, lists := hashKV(ctx, t, c, 0), cacheLists(ctx, t, w)
	events, err := w.client.CoreV1().ConfigMaps(namespace(0)).Watch(ctx, meta.ListOptions{FieldSelector: "metadata.name=object-0"})
	check(t, err)
	defer events.Stop()

	changed := make(chan error, 1)
	go func() { changed <- w.change(ctx, 1, *objects, "during the migration") }()
	time.Sleep(100 * time.Millisecond) // so that the members stop under load
	stopped := time.Now()
	c.Stop()
	stopping := time.Since(stopped)
	replace(ctx, t, c, pontoon)
	_, err = connect(t, c).Put(ctx, "/migrated", "")
	down := time.Since(stopped)
	t.Logf("with %d MiB, the store is down for %v, of which etcd takes %v to stop",
		*migrateMiB, down.Round(100*time.Millisecond), stopping.Round(100*time.Millisecond))
	for _, n := range c.Nodes {
		used, err := n.CPU()
		check(t, err)
		t.Logf("%s has used %v of CPU", n.Name, used)
	}
	if down > downtimeMax && *migrateMiB >= 1024 {
		t.Errorf("that is more than %v", downtimeMax)
	}
	check(t, err, <-changed, w.set(ctx, 0, "on Pontoon"), w.check(ctx))
	for seen := false; !seen; {
		e, open := <-events.ResultChan()
		if !open || e.Type == watch.Error {
			t.Fatalf("a client's watch has ended: %v\n%s", e, a.logTail())
		}
		seen = e.Object.(*core.ConfigMap).Data["value"] == "on Pontoon"
	}
	if now := cacheLists(ctx, t, w); now != lists {
		t.Errorf("the apiserver has listed again: before\n%s\nnow\n%s", lists, now)
	}
	sameHash(t, "on Pontoon", before, hashKV(ctx, t, c, before.HashRevision))

	// Rollback. A write after the snapshot would be lost.
	a.kill()
	before, file := hashKV(ctx, t, c, 0), saveSnapshot(ctx, t, c)
	c.Stop()
	var members []string
	for _, n := range c.Nodes {
		members = append(members, n.Name+"="+n.Peer)
	}
	for _, n := range c.Nodes {
		check(t, os.RemoveAll(n.Dir))
		out, err := exec.CommandContext(ctx, etcdutl, "snapshot", "restore", file, "--data-dir", n.Dir, "--name", n.Name,
			"--initial-cluster", strings.Join(members, ","), "--initial-advertise-peer-urls", n.Peer).CombinedOutput()
		if err != nil {
			t.Fatalf("etcdutl: %v\n%s", err, out)
		}
	}
	replace(ctx, t, c, etcd)
	sameHash(t, "back on etcd", before, hashKV(ctx, t, c, before.HashRevision))
	check(t, a.start(ctx), w.change(ctx, 0, *objects, "on etcd again"), w.check(ctx))
}

// TestRollbackInPlace swaps the binary back. etcd continues with its own files, without the writes to Pontoon.
// A second migration then has to be told which data to keep.
func TestRollbackInPlace(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	etcd := tool(t, "etcd", "go.etcd.io/etcd/server/v3")
	pontoon := pontoonBinary(t)
	c, err := proc.NewCluster(etcd, t.TempDir(), 3)
	check(t, err)
	defer c.Stop()
	put := func(key string) {
		_, err := connect(t, c).Put(ctx, key, "")
		check(t, err)
	}
	check(t, c.Start(ctx))
	put("on etcd")
	before := hashKV(ctx, t, c, 0)
	replace(ctx, t, c, pontoon)
	put("on Pontoon")
	replace(ctx, t, c, etcd)
	sameHash(t, "back on etcd", before, hashKV(ctx, t, c, 0))
	put("on etcd again")
	before = hashKV(ctx, t, c, 0)
	c.Stop()
	for _, n := range c.Nodes {
		n.Use(pontoon)
		check(t, n.Start())
		if n.WaitReady(ctx) == nil || !strings.Contains(n.LogTail(1), "move data/ and placement/ away") {
			t.Fatalf("%s: %s", n.Name, n.LogTail(5))
		}
		check(t, os.RemoveAll(filepath.Join(n.Dir, "data")), os.RemoveAll(filepath.Join(n.Dir, "placement")))
	}
	check(t, c.Start(ctx))
	sameHash(t, "on Pontoon again", before, hashKV(ctx, t, c, before.HashRevision))
}

// replace stops all members, and starts them with another binary and the same flags.
func replace(ctx context.Context, t *testing.T, c *proc.Cluster, bin string) {
	c.Stop()
	for _, n := range c.Nodes {
		n.Use(bin)
	}
	check(t, c.Start(ctx))
}

func connect(t *testing.T, c *proc.Cluster) *clientv3.Client {
	client, err := clientv3.New(clientv3.Config{Endpoints: c.Endpoints(), Logger: zap.NewNop()})
	check(t, err)
	t.Cleanup(func() { _ = client.Close() })
	return client
}

// fill adds incompressible values of 8 KiB. They are outside of /registry, so the apiserver does not cache them.
func fill(ctx context.Context, t *testing.T, c *proc.Cluster) {
	const perMiB, writers = 128, 4
	client, errs := connect(t, c), make([]error, writers)
	var wg sync.WaitGroup
	for writer := range writers {
		wg.Go(func() {
			value := make([]byte, 1<<20/perMiB)
			for mib := writer; mib < *migrateMiB && errs[writer] == nil; mib += writers {
				var puts []clientv3.Op
				for range perMiB {
					_, _ = rand.Read(value)
					puts = append(puts, clientv3.OpPut("/filler/"+rand.Text(), string(value)))
				}
				for range 5 { // a busy etcd loses its leader now and then
					if _, errs[writer] = client.Txn(ctx).Then(puts...).Commit(); errs[writer] == nil {
						break
					}
				}
			}
		})
	}
	wg.Wait()
	check(t, errs...)
}

// hashKV returns the hash at a revision, or at the current one if that is 0.
func hashKV(ctx context.Context, t *testing.T, c *proc.Cluster, revision int64) *clientv3.HashKVResponse {
	client, err := clientv3.New(clientv3.Config{Endpoints: c.Endpoints()[:1], Logger: zap.NewNop()})
	check(t, err)
	defer client.Close()
	now, err := client.Get(ctx, "/") // the member has caught up afterwards
	check(t, err)
	if revision == 0 {
		revision = now.Header.Revision
	}
	h, err := client.HashKV(ctx, c.Nodes[0].Client, revision)
	check(t, err)
	h.HashRevision = revision
	return h
}

func sameHash(t *testing.T, where string, want, got *clientv3.HashKVResponse) {
	t.Helper()
	if got.Hash != want.Hash || got.HashRevision != want.HashRevision || got.CompactRevision != want.CompactRevision {
		t.Errorf("%s, the hash is %v; it was %v", where, got, want)
	}
}

func saveSnapshot(ctx context.Context, t *testing.T, c *proc.Cluster) string {
	snapshot, err := connect(t, c).SnapshotWithVersion(ctx)
	check(t, err)
	f, err := os.Create(filepath.Join(t.TempDir(), "snapshot.db"))
	check(t, err)
	_, err = io.Copy(f, snapshot.Snapshot)
	check(t, err, snapshot.Snapshot.Close(), f.Close())
	return f.Name()
}

// cacheLists returns the metric that counts how often each of the apiserver's watch caches has listed the store.
func cacheLists(ctx context.Context, t *testing.T, w *world) string {
	text, err := w.client.RESTClient().Get().AbsPath("/metrics").DoRaw(ctx)
	check(t, err)
	lines := regexp.MustCompile(`(?m)^apiserver_watch_cache_initializations_total.*$`).FindAllString(string(text), -1)
	if len(lines) == 0 {
		t.Fatal("the apiserver does not count the initializations of its watch caches")
	}
	return strings.Join(lines, "\n")
}
