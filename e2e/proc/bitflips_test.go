package proc

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/storage/storagetest"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const flipKeys = 100

func flipKey(r, k int) string { return fmt.Sprintf("%c/%03d", 'a'+r, k) }

// flipValue is incompressible, so that it can be found in a file. Those of the last range go to blob files.
func flipValue(r, k int) []byte {
	b := make([]byte, []int{500, 3000, 8000}[r])
	_, _ = rand.NewChaCha8([32]byte{byte(r), byte(k)}).Read(b)
	return b
}

// TestFlippedBits corrupts a value of a different range on each of three nodes. There is no spare node, and no operator.
func TestFlippedBits(t *testing.T) {
	t.Parallel()
	bin := binary(t)
	c, ctx := start(t, bin, 3, "--initial-splits", "b,c")
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	await := func(what string, done func() bool) {
		t.Helper()
		for ; !done(); time.Sleep(500 * time.Millisecond) {
			if ctx.Err() != nil {
				t.Fatalf("timed out until %s:\n%s", what, c.Nodes[0].LogTail(30))
			}
		}
	}
	for _, n := range c.Nodes {
		await("the features are enabled", func() bool { _, err := os.Stat(filepath.Join(n.Dir, "data", "DAMAGE")); return err == nil })
	}
	client := connect(t, c.Nodes[0])
	for i := range 3 * flipKeys {
		must(client.Put(ctx, flipKey(i%3, i/3), string(flipValue(i%3, i/3))))
	}
	for _, n := range c.Nodes {
		must(client.Defragment(ctx, n.Client))
	}
	c.Stop() // a running node might have the block in its cache
	var files []string
	for r, n := range c.Nodes {
		files = append(files, flipIn(t, n, flipValue(r, flipKeys/2)[100:132])...)
	}
	must(nil, c.Start(ctx))
	readFlipped(ctx, t, c)
	run := func(args ...string) (string, error) {
		out, err := exec.CommandContext(ctx, bin, append(args, "--endpoints", c.Nodes[0].Client)...).CombinedOutput()
		t.Logf("%s", out)
		return string(out), err
	}
	for _, file := range files {
		await(file+" is deleted", func() bool { _, err := os.Stat(file); return os.IsNotExist(err) })
	}
	await("only the warnings remain", func() bool {
		out, _ := run("cluster", "status")
		return strings.Contains(out, "No problems") && strings.Count(out, "found a corrupt block") == 3
	})
	must(run("range", "check"))
	readFlipped(ctx, t, c)
	for _, n := range c.Nodes {
		awaitMetric(ctx, t, n, `pontoon_storage_corrupt_files{engine="data"} 1`)
	}
}

// flipIn flips a bit wherever a node's replicated data has some bytes, and returns the files. Some may be obsolete.
func flipIn(t *testing.T, n *Node, part []byte) (flipped []string) {
	files, err := filepath.Glob(filepath.Join(n.Dir, "data", "*"))
	for _, file := range files {
		if at := bytes.Index(storagetest.ReadData(vfs.Default, file), part); at >= 0 && err == nil {
			flipped, err = append(flipped, file), storagetest.Flip(vfs.Default, file, at)
		}
	}
	if err != nil || len(flipped) == 0 {
		t.Fatalf("%s: flipped %v: %v", n.Name, flipped, err)
	}
	return flipped
}

func readFlipped(ctx context.Context, t *testing.T, c *Cluster) {
	for _, n := range c.Nodes {
		resp, err := connect(t, n).Get(ctx, "a", clientv3.WithFromKey())
		if err != nil || len(resp.Kvs) != 3*flipKeys {
			t.Fatalf("%s: keys are missing: %v\n%s", n.Name, err, n.LogTail(20))
		}
		for i, kv := range resp.Kvs {
			if !bytes.Equal(kv.Value, flipValue(i/flipKeys, i%flipKeys)) {
				t.Fatalf("%s returns a wrong value of %s", n.Name, kv.Key)
			}
		}
	}
}
