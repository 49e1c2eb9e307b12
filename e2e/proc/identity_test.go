package proc

import (
	"context"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// elsewhere returns a stopped cluster with the same names and copies of the directories, at new addresses.
func elsewhere(t *testing.T, c *Cluster) *Cluster {
	t.Helper()
	copies, err := NewCluster(c.bin, t.TempDir(), len(c.Nodes))
	must(t, err)
	t.Cleanup(copies.Stop)
	for i, n := range c.Nodes {
		n.Pause()
		must(t, exec.Command("cp", "-a", n.Dir, filepath.Dir(copies.Nodes[i].Dir)).Run())
		n.Resume()
	}
	return copies
}

func awaitLog(ctx context.Context, t *testing.T, n *Node, text string) {
	t.Helper()
	for !strings.Contains(n.LogTail(1000), text) {
		if time.Sleep(50 * time.Millisecond); ctx.Err() != nil {
			t.Fatalf("%s does not log %q:\n%s", n.Name, text, n.LogTail(10))
		}
	}
}

// TestDrillAndMove: copies at other addresses end while the originals run. After the originals have stopped, new copies
// wait for the operator, and then are the cluster.
func TestDrillAndMove(t *testing.T) {
	t.Parallel()
	c, ctx := start(t, binary(t), 4, "--initial-splits", "n2,n3", "--replicas", "3")
	for _, n := range c.Nodes {
		awaitLog(ctx, t, n, "enabled the identity check")
	}
	drill := elsewhere(t, c)
	for i, n := range drill.Nodes {
		if i%2 == 0 {
			n.AddFlags("--moved-from", c.Nodes[i].Peer)
		}
		must(t, n.Start())
	}
	for i, n := range c.Nodes {
		awaitLog(ctx, t, drill.Nodes[i], "delete this copy")
		_, err := connect(t, n).Put(ctx, n.Name, "")
		must(t, err)
	}

	c.Stop()
	moved := elsewhere(t, c)
	for _, n := range moved.Nodes {
		must(t, n.Start())
	}
	for i, n := range moved.Nodes {
		awaitLog(ctx, t, n, "--moved-from="+c.Nodes[i].Peer)
		n.AddFlags("--moved-from", c.Nodes[i].Peer)
	}
	moved.Stop()
	joiner := moved.Nodes[3] // it knows only one of the new addresses
	at := slices.Index(joiner.args, "--initial-cluster")
	joiner.args[at], joiner.args[at+1] = "--join", moved.Nodes[0].Peer
	for range 2 {
		must(t, moved.Start(ctx))
		if got := allKeys(ctx, t, joiner.Client); len(got.Kvs) != len(c.Nodes) {
			t.Errorf("the moved cluster has %v", got.Kvs)
		}
		moved.Stop()
	}
}

// TestSecondPeerURL: nothing listens at the first URL of any member.
func TestSecondPeerURL(t *testing.T) {
	t.Parallel()
	c, err := NewCluster(binary(t), t.TempDir(), 3)
	must(t, err)
	t.Cleanup(c.Stop)
	var initial []string
	for _, n := range c.Nodes {
		vacant := strings.Replace(n.Peer, "127.0.0.1", "127.0.0.10", 1) // it also sorts first
		n.args[slices.Index(n.args, "--initial-advertise-peer-urls")+1] = vacant + "," + n.Peer
		initial = append(initial, n.Name+"="+vacant, n.Name+"="+n.Peer)
	}
	for _, n := range c.Nodes {
		n.args[slices.Index(n.args, "--initial-cluster")+1] = strings.Join(initial, ",")
	}
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	must(t, c.Start(ctx))
}
