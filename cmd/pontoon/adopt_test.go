package main

import (
	"fmt"
	"path/filepath"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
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
