package kubernetes

import (
	"flag"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"
)

var figures = flag.Bool("figures", false, "measure the apiserver on Pontoon and on etcd")

const (
	lists   = 5
	changes = 1000 // while events are measured
)

// TestFigures measures the same work on both stores, one after the other.
func TestFigures(t *testing.T) {
	if !*figures {
		t.Skip("measures only with -figures")
	}
	pontoon, etcd := pontoonBinary(t), etcdBinary(t)
	for _, store := range []struct {
		name, bin string
		args      []string
	}{
		{"etcd", etcd, nil}, {"pontoon", pontoon, []string{"--initial-splits", splits}},
	} {
		t.Run(store.name, func(t *testing.T) { measure(t, store.bin, store.args) })
	}
}

func etcdBinary(t *testing.T) string {
	if *toolsDir != "" {
		return filepath.Join(*toolsDir, "etcd")
	}
	etcd := filepath.Join(t.TempDir(), "etcd")
	build := exec.Command("go", "build", "-o", etcd, "go.etcd.io/etcd/server/v3")
	build.Dir = filepath.Join("..", "peers", "tools")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("building etcd: %v\n%s", err, out)
	}
	return etcd
}

func measure(t *testing.T, bin string, args []string) {
	ctx, c, _, w := begin(t, bin, append(args, "--log-level", "error")...)
	cpu := func() (sum time.Duration) {
		for _, n := range c.Nodes {
			used, err := n.CPU()
			if err != nil {
				t.Fatal(err)
			}
			sum += used
		}
		return sum
	}
	before, begun := cpu(), time.Now()
	if err := w.change(ctx, 0, *objects, "created"); err != nil {
		t.Fatal(err)
	}
	t.Logf("%d objects are created in %v; the store takes %v of CPU for one",
		*objects, time.Since(begun).Round(time.Millisecond), (cpu()-before)/time.Duration(*objects))
	w.lag()
	before = cpu()
	var took []time.Duration
	for range lists {
		begun = time.Now()
		if _, err := w.list(ctx); err != nil {
			t.Fatal(err)
		}
		took = append(took, time.Since(begun))
	}
	slices.Sort(took)
	t.Logf("they are listed in %v; the store takes %v of CPU",
		took[lists/2].Round(time.Millisecond), (cpu()-before)/lists)
	for i := range changes { // one after the other, so that the apiserver is not busy
		if err := w.change(ctx, i%*objects, i%*objects+1, "changed"); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.check(ctx); err != nil {
		t.Fatal(err)
	}
	t.Logf("watchers hear of a change %v after its answer (p99)", w.lag())
}
