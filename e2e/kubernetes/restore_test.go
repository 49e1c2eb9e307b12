package kubernetes

import (
	"context"
	"maps"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/e2e/proc"
)

// TestTwoRestores restores the same snapshot twice under a running apiserver, as the manual describes. Each time, its caches
// and a client's informer must forget the lost writes, and see the new ones.
func TestTwoRestores(t *testing.T) {
	const count = 50
	pontoon := pontoonBinary(t)
	ctx, c, _, w := begin(t, pontoon, "--log-level", "error")
	check(t, w.change(ctx, 0, count, "saved"), w.check(ctx))
	file := saveSnapshot(ctx, t, c)
	saved := maps.Clone(w.want)

	for _, lost := range []string{"lost in the first restore", "lost in the second restore"} {
		check(t, w.change(ctx, 0, 2*count, lost), w.check(ctx))
		restore(ctx, t, c, pontoon, file)
		w.want = maps.Clone(saved)
		check(t, w.change(ctx, 0, 1, "after a restore"), w.check(ctx))
	}
}

func restore(ctx context.Context, t *testing.T, c *proc.Cluster, pontoon, file string) {
	t.Helper()
	c.Stop()
	var members []string
	for _, n := range c.Nodes {
		members = append(members, n.Name+"="+n.Peer)
	}
	for _, n := range c.Nodes {
		check(t, os.RemoveAll(n.Dir))
		command := exec.CommandContext(ctx, pontoon, "snapshot", "restore", file,
			"--name", n.Name, "--data-dir", n.Dir, "--initial-cluster", strings.Join(members, ","),
			"--bump-revision", "1000000000000", "--mark-compacted")
		if out, err := command.CombinedOutput(); err != nil {
			t.Fatalf("failed to restore %s: %v\n%s", n.Name, err, out)
		}
	}
	check(t, c.Start(ctx))
}
