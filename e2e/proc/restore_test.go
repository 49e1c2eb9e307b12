package proc

import (
	"bytes"
	"context"
	"crypto/rand"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"filippo.io/age"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

var restoreMiB = flag.Int("proc.restore-mib", 48, "size of the backup in TestRestoreLargerThanNode")

const (
	restoreValueBytes = 16 << 10
	restoreRanges     = 64 // of the cluster that is backed up
	restoreLeaseEvery = 97 // keys
)

// TestRestoreLargerThanNode restores an encrypted chain of backups on nine nodes. None of them may use more disk
// space than half of the backups' size.
func TestRestoreLargerThanNode(t *testing.T) {
	bin, dir := binary(t), t.TempDir()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	keys := *restoreMiB << 20 / restoreValueBytes
	location, identity := filepath.Join(dir, "backups"), filepath.Join(dir, "identity")
	want, lease := backUpSource(ctx, t, bin, location, identity, keys)
	size := diskUsage(location)

	c, err := NewCluster(bin, t.TempDir(), 9, "--replicas", "3")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Stop)
	for _, n := range c.Nodes {
		peak := n.importPeak(ctx, t, location, "--identity", identity, "--keep-revisions")
		t.Logf("%s used at most %d MiB to restore %d MiB", n.Name, peak>>20, size>>20)
		if peak > size/2 {
			t.Errorf("%s may use %d MiB", n.Name, size/2>>20)
		}
	}
	if err := c.Start(ctx); err != nil {
		t.Fatal(err)
	}
	for _, n := range []*Node{c.Nodes[0], c.Nodes[5]} {
		got, err := connect(t, n).HashKV(ctx, n.Client, want.Header.Revision)
		if err != nil || got.Hash != want.Hash || got.Header.Revision != want.Header.Revision {
			t.Fatalf("%s has the hash %v, want %v: %v", n.Name, got, want, err)
		}
	}

	// The nodes with the record of the lease have read only a third of its keys.
	client := connect(t, c.Nodes[7])
	if _, err := client.Revoke(ctx, lease); err != nil {
		t.Fatal(err)
	}
	left, err := client.Get(ctx, "", clientv3.WithPrefix(), clientv3.WithCountOnly())
	if want := keys - (keys+restoreLeaseEvery-1)/restoreLeaseEvery; err != nil || left.Count != int64(want) {
		t.Errorf("after the revocation: %v, %v; want %d keys", left, err, want)
	}
}

// backUpSource fills a cluster, writes a full and an incremental backup, and returns the hash at the second.
func backUpSource(
	ctx context.Context, t *testing.T, bin, location, identity string, keys int,
) (*clientv3.HashKVResponse, clientv3.LeaseID) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	key := func(i int) string { return fmt.Sprintf("k%08d", i) }
	var splits []string
	for i := 1; i < restoreRanges; i++ {
		splits = append(splits, key(i*keys/restoreRanges))
	}
	secret, err := age.GenerateHybridIdentity()
	must(err)
	must(os.WriteFile(identity, []byte(secret.String()), 0o600))
	must(os.Mkdir(location, 0o700))
	c, _ := start(t, bin, 1, "--initial-splits", strings.Join(splits, ","))
	defer c.Stop()
	n := c.Nodes[0]
	client := connect(t, n)
	lease, err := client.Grant(ctx, 3600)
	must(err)
	for _, step := range []int{1, 50} { // the increment overwrites some keys
		var ops []clientv3.Op
		for i := 0; i < keys; i += step {
			value := make([]byte, restoreValueBytes)
			_, _ = rand.Read(value) // never fails
			var opts []clientv3.OpOption
			if i%restoreLeaseEvery == 0 {
				opts = append(opts, clientv3.WithLease(lease.ID))
			}
			if ops = append(ops, clientv3.OpPut(key(i), string(value), opts...)); len(ops) == 32 || i+step >= keys {
				_, err := client.Txn(ctx).Then(ops...).Commit()
				must(err)
				ops = nil
			}
		}
		out, err := exec.CommandContext(ctx, bin, "backup", "create", location,
			"--recipient", secret.Recipient().String(), "--endpoints", n.Client).CombinedOutput()
		if err != nil {
			t.Fatalf("backup create: %v\n%s", err, out)
		}
	}
	hash, err := client.HashKV(ctx, n.Client, 0)
	must(err)
	return hash, lease.ID
}

func connect(t *testing.T, n *Node) *clientv3.Client {
	t.Helper()
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{n.Client}, Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() })
	return client
}

// importPeak runs `pontoon import` with the node's flags, and returns the most disk space that it has used.
func (n *Node) importPeak(ctx context.Context, t *testing.T, args ...string) (peak int64) {
	t.Helper()
	var out bytes.Buffer
	cmd := n.ImportCommand(ctx, args...)
	cmd.Stdout, cmd.Stderr = &out, &out
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	done := make(chan error)
	go func() { done <- cmd.Wait() }()
	for {
		select {
		case <-time.After(5 * time.Millisecond):
			peak = max(peak, diskUsage(n.Dir))
		case err := <-done:
			if err != nil {
				t.Fatalf("import on %s: %v\n%s", n.Name, err, &out)
			}
			// The kernel's count of written blocks also covers what sampling misses, such as unlinked files.
			written := cmd.ProcessState.SysUsage().(*syscall.Rusage).Oublock * 512
			return max(peak, diskUsage(n.Dir), written)
		}
	}
}

// diskUsage returns the space that the files below a directory take. Files may vanish meanwhile.
func diskUsage(dir string) (size int64) {
	blocks := map[uint64]int64{} // by inode, because the engine ingests tables by linking them
	_ = filepath.WalkDir(dir, func(_ string, d fs.DirEntry, err error) error {
		if err != nil {
			return nil
		}
		if info, err := d.Info(); err == nil {
			stat := info.Sys().(*syscall.Stat_t)
			blocks[stat.Ino] = stat.Blocks
		}
		return nil
	})
	for _, n := range blocks {
		size += n * 512
	}
	return size
}
