package proc

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	clientv3 "go.etcd.io/etcd/client/v3"
)

var tightDiskMiB = flag.Int64("proc.disk-mib", 0, "run TestQuorumOnTightDisk with a disk of this many MiB; needs root and loop devices")

const (
	tightValueBytes = 100_000
	tightBatchKeys  = 100
)

// TestQuorumOnTightDisk fills three nodes until the small disk of one is 80% used. That node is down while a third of the
// keys is rewritten and the history is compacted, and returns as another one dies. Writes must resume without an operator.
func TestQuorumOnTightDisk(t *testing.T) {
	if *tightDiskMiB == 0 {
		t.Skip("needs -proc.disk-mib")
	}
	c, err := NewCluster(binary(t), t.TempDir(), 3)
	if err != nil {
		t.Fatal(err)
	}
	failing, small := c.Nodes[1], c.Nodes[2]
	mountDisk(t, small.Dir, *tightDiskMiB<<20)
	t.Cleanup(c.Stop)
	if err := c.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	client := connect(t, c.Nodes[0])

	keys := 0
	for usedShare(t, small.Dir) < 0.8 {
		putRandom(t, client, keys, keys+tightBatchKeys, 1)
		keys += tightBatchKeys
	}
	time.Sleep(10 * time.Second) // the last splits
	if err := small.Stop(time.Minute); err != nil {
		t.Fatal(err)
	}
	t.Logf("%d keys take %.0f%% of the disk", keys, 100*usedShare(t, small.Dir))
	putRandom(t, client, 0, keys, 3)
	newest, err := client.Get(t.Context(), "-")
	if err == nil {
		_, err = client.Compact(t.Context(), newest.Header.Revision, clientv3.WithCompactPhysical())
	}
	if err != nil {
		t.Fatal(err)
	}
	time.Sleep(10 * time.Second) // the logs are truncated

	if err := failing.Kill(); err != nil {
		t.Fatal(err)
	}
	if err := small.Start(); err != nil {
		t.Fatal(err)
	}
	began := time.Now()
	patience := 2*time.Minute + time.Duration(*tightDiskMiB/8)*time.Second // a quarter of the least default snapshot rate
	for k := 0; k < keys; {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		_, err := client.Put(ctx, tightKey(k), "")
		cancel()
		switch {
		case err == nil:
			k += tightBatchKeys
		case time.Since(began) > patience:
			t.Fatalf("a put of key %d fails after %v, with %.0f%% of the disk used: %v\n%s",
				k, patience, 100*usedShare(t, small.Dir), err, small.LogTail(20))
		default:
			time.Sleep(100 * time.Millisecond)
		}
	}
	t.Logf("writes to all keys resumed after %.1f s, with %.0f%% of the disk used", time.Since(began).Seconds(), 100*usedShare(t, small.Dir))
}

// mountDisk makes dir a symbolic link into a file system of its own.
func mountDisk(t *testing.T, dir string, bytes int64) {
	image, mount := dir+".img", dir+".disk"
	run := func(command ...string) {
		if out, err := exec.Command(command[0], command[1:]...).CombinedOutput(); err != nil {
			t.Fatalf("%v: %v: %s", command, err, out)
		}
	}
	run("truncate", "-s", fmt.Sprint(bytes), image)
	run("mkfs.ext4", "-q", "-F", "-m", "0", image)
	run("mkdir", mount)
	run("mount", "-o", "loop", image, mount)
	t.Cleanup(func() { run("umount", mount) })
	run("mkdir", "-m", "700", filepath.Join(mount, "data"))
	if err := os.Symlink(filepath.Join(mount, "data"), dir); err != nil {
		t.Fatal(err)
	}
}

func usedShare(t *testing.T, dir string) float64 {
	usage, err := vfs.Default.GetDiskUsage(dir)
	if err != nil {
		t.Fatal(err)
	}
	return float64(usage.UsedBytes) / float64(usage.UsedBytes+usage.AvailBytes)
}

func tightKey(k int) string { return fmt.Sprintf("k/%08d", k) }

// putRandom writes incompressible values to every step-th key in [from, to).
func putRandom(t *testing.T, client *clientv3.Client, from, to, step int) {
	const writers = 4
	var all sync.WaitGroup
	for w := range writers {
		all.Go(func() {
			random := rand.NewChaCha8([32]byte([]byte(fmt.Sprintf("%016x%016x", rand.Uint64(), rand.Uint64()))))
			value := make([]byte, tightValueBytes)
			for k := from + w*step; k < to; k += writers * step {
				_, _ = random.Read(value)
				if err := putPatiently(t.Context(), client, tightKey(k), string(value)); err != nil {
					t.Errorf("failed to put key %d: %v", k, err)
					return
				}
			}
		})
	}
	if all.Wait(); t.Failed() {
		t.FailNow()
	}
}

// putPatiently retries a put that meets an election.
func putPatiently(ctx context.Context, client *clientv3.Client, key, value string) (err error) {
	for range 3 {
		attempt, cancel := context.WithTimeout(ctx, 20*time.Second)
		_, err = client.Put(attempt, key, value)
		cancel()
		if err == nil {
			break
		}
	}
	return err
}
