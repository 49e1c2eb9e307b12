package main

import (
	"fmt"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// TestAdoptSnapshot adopts one prefix of a cluster's own snapshot under another.
func TestAdoptSnapshot(t *testing.T) {
	t.Parallel() // it mostly waits
	d := startDev(t, "--nodes=1")
	defer d.Stop(t)
	r, file := &backupRun{t, d.Client(t)}, filepath.Join(t.TempDir(), "snapshot.db")
	for i, key := range []string{"/a/1", "/a/1", "/a/2", "/a/3", "/a/4", "/a/5", "/a/deleted", "/a/skipped", "/other"} {
		r.put(key, fmt.Sprint(i))
	}
	if _, err := r.cli.Delete(t.Context(), "/a/deleted"); err != nil {
		t.Fatal(err)
	}
	r.does(0, "snapshot", "save", file)
	start := []string{"adopt", "start", "b", "--from-snapshot", file, "--prefix=/a/", "--exclude=/a/s", "--as=/b/"}
	r.says(`(?s)^\{.*"keys": 5,.*"dryRun": true`, 0, append(start, "--dry-run", "-o", "json")...)
	r.says(`"/a/key" becomes "/bkey"`, 0, append(start, "--as=/b", "--dry-run")...)
	r.says("no such keys", 0, "adopt", "start", "b", "--from-snapshot", file, "--prefix=/typo/", "--dry-run")
	r.does(0, "quota", "set", "/small/", "--keys=4")
	r.says("do not fit the quota", 1, append(start, "--as=/small/", "--yes")...)
	r.says("No adoptions", 0, "adopt", "status")
	r.says(`following +5 .*identical at revision`, 0, append(start, "--yes")...)
	id := regexp.MustCompile(`"id": "(\w+)"`).FindStringSubmatch(r.does(0, "adopt", "status", "-o", "json"))[1]
	r.says(`\nb +"/b/" +following`, 0, "adopt", "status", id)
	r.says("lists all", 1, "adopt", "status", id+"0")
	r.says("other options", 1, append(start, "--as=/c/", "--yes")...)
	r.says("still following", 1, "adopt", "forget", "b", "--yes")
	r.says(`"phase": "done"`, 0, "adopt", "cut", "b", "--keep-history=0", "--max-pause=10m", "--yes", "-o", "json")
	r.says("already cut", 0, "adopt", "cut", "b", "--yes")
	r.says("already cut", 1, "adopt", "abort", "b", "--yes")
	r.does(0, "adopt", "forget", "b", "--yes")
	r.put("/b/6", "6")
	resp, err := r.cli.Get(t.Context(), "/b/", clientv3.WithPrefix())
	if err != nil || len(resp.Kvs) != 6 {
		t.Fatalf("the prefix has %v, %v", resp, err)
	}
	for _, kv := range resp.Kvs {
		if string(kv.Key) != "/b/"+string(kv.Value) {
			t.Errorf("%s is %s", kv.Key, kv.Value)
		}
	}
}

// TestAdoptAndRestore clones a tenant, and restores the cluster from before the adoption and from before its cut.
func TestAdoptAndRestore(t *testing.T) {
	longtest.Skip(t)
	t.Parallel()
	d := startDev(t, "--nodes=1")
	defer d.Stop(t)
	r, file, early, late := &backupRun{t, d.Client(t)}, filepath.Join(t.TempDir(), "snapshot.db"), t.TempDir(), t.TempDir()
	lease, err := r.cli.Grant(t.Context(), 600)
	if err != nil {
		t.Fatal(err)
	}
	r.put("/a/1", "", clientv3.WithLease(lease.ID))
	r.does(0, "snapshot", "save", file)
	r.does(0, "backup", "create", early)
	start := []string{"adopt", "start", "b", "--from-snapshot", file, "--prefix=/a/", "--as=/b/", "--yes"}
	r.says("--new-lease-ids", 1, start...)
	r.does(0, append(start, "--new-lease-ids")...)
	r.does(0, "backup", "create", late)
	r.does(0, "snapshot", "save", file+"2")

	if seen, next := r.put("k", ""), serveImport(t, early).put("k", ""); next <= seen {
		t.Errorf("a restore goes back from revision %d to %d", seen, next)
	}
	for _, from := range []string{late, file + "2"} {
		restored := serveImport(t, from)
		if _, err := restored.cli.Put(t.Context(), "/b/2", ""); status.Code(err) != codes.FailedPrecondition {
			t.Errorf("after a restore of %s, a put to the copy returns %v", from, err)
		}
		restored.says(`done +1 +- `, 0, "adopt", "cut", "b", "--keep-history=0", "--max-pause=10m", "--yes")
		restored.put("/b/2", "")
	}
}

// serveImport runs a single node with the data of a backup or snapshot.
func serveImport(t *testing.T, from string, flags ...string) *backupRun {
	dir, root, ended := t.TempDir(), newRootCommand(), make(chan struct{})
	url := "unix://" + filepath.Join(dir, "s")
	args := []string{
		"server", "--import=" + from, "--data-dir=" + filepath.Join(dir, "data"), "--log-level=error",
		"--listen-client-urls=" + url, "--advertise-client-urls=" + url, "--listen-peer-urls=http://127.0.0.1:0",
	}
	root.SetArgs(append(args, flags...))
	cli, err := clientv3.New(clientv3.Config{Endpoints: []string{url}, Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	go func() {
		defer close(ended)
		if err := root.ExecuteContext(t.Context()); err != nil {
			t.Errorf("the server fails: %v", err)
		}
		_ = cli.Close()
	}()
	t.Cleanup(func() { <-ended })
	return &backupRun{t, cli}
}
