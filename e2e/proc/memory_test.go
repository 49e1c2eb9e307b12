package proc

import (
	"flag"
	"fmt"
	"os/exec"
	"path/filepath"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

var withoutCgo = flag.Bool("proc.nocgo", false, "also test a binary that is built without cgo")

// TestMemoryWithoutCgo reads more data than the block cache holds, from a node that was built without cgo.
// The cache is then on Go's heap. The node must need little more than with cgo, which is the cache plus about
// 250 MiB.
func TestMemoryWithoutCgo(t *testing.T) {
	if !*withoutCgo {
		t.Skip("builds everything anew; CI runs it with -proc.nocgo")
	}
	const cache, values, size = 256 << 20, 500, 1 << 20
	dir := t.TempDir()
	bin := filepath.Join(dir, "pontoon")
	build := exec.Command("go", "build", "-o", bin, "./cmd/pontoon")
	build.Dir = filepath.Join("..", "..")
	build.Env = append(build.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("go build: %v\n%s", err, out)
	}
	c, ctx := start(t, bin, 1, "--engine-cache-bytes", fmt.Sprint(cache), "--engine-memtable-bytes", fmt.Sprint(8<<20))
	cli, err := clientv3.New(clientv3.Config{Endpoints: c.Endpoints(), Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	defer cli.Close()
	value := make([]byte, size)
	for i := range values {
		for j := range value { // data that does not compress
			value[j] = byte(j*j>>8 ^ (i+j)*2654435761>>13)
		}
		if _, err := cli.Put(ctx, fmt.Sprint(i), string(value)); err != nil {
			t.Fatal(err)
		}
	}
	var most int64
	for range 2 {
		for i := range values {
			if _, err := cli.Get(ctx, fmt.Sprint(i)); err != nil {
				t.Fatal(err)
			}
			most = max(most, c.Nodes[0].RSS())
		}
	}
	t.Logf("%d MiB at most, with a cache of %d", most>>20, cache>>20)
	if limit := int64(cache + 350<<20); most > limit {
		t.Errorf("the node takes %d MiB, at most %d are fine", most>>20, limit>>20)
	}
}
