package proc

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"
)

// TestMovedNode: a node that joined comes back at another peer address, and the other nodes find it there.
func TestMovedNode(t *testing.T) {
	t.Parallel()
	c, ctx := start(t, binary(t), 1)
	n, err := c.Join()
	if err != nil {
		t.Fatal(err)
	}
	if err := n.WaitReady(ctx); err != nil {
		t.Fatal(err)
	}
	const alive, dead = `pontoon_gossip_members{state="alive"} 1`, `pontoon_gossip_members{state="dead"} 1`
	t.Logf("the new node is known after %v", awaitMetric(ctx, t, c.Nodes[0], alive))
	if err := n.Kill(); err != nil {
		t.Fatal(err)
	}
	t.Logf("its death is known after %v", awaitMetric(ctx, t, c.Nodes[0], dead))
	port, err := FreePort()
	if err != nil {
		t.Fatal(err)
	}
	old := n.Peer
	n.Peer = fmt.Sprintf("http://127.0.0.1:%d", port)
	for i := range n.args {
		if n.args[i] == old {
			n.args[i] = n.Peer
		}
	}
	if slices.Contains(n.args, old) {
		t.Fatal("it still starts at its old address")
	}
	if err := n.Start(); err != nil {
		t.Fatal(err)
	}
	t.Logf("it is found elsewhere after %v", awaitMetric(ctx, t, c.Nodes[0], alive))
	if err := n.WaitReady(ctx); err != nil {
		t.Fatal(err)
	}
	// A death is known after five seconds. Only a node that answers at its address still counts as alive
	// after that.
	time.Sleep(8 * time.Second)
	if !strings.Contains(metrics(t, c.Nodes[0]), alive) {
		t.Errorf("it was lost again:\n%s", c.Nodes[0].LogTail(10))
	}
}

func awaitMetric(ctx context.Context, t *testing.T, n *Node, line string) time.Duration {
	t.Helper()
	began := time.Now()
	for !strings.Contains(metrics(t, n), line) {
		select {
		case <-ctx.Done():
			t.Fatalf("%s does not say %s; the end of its log:\n%s", n.Name, line, n.LogTail(10))
		case <-time.After(50 * time.Millisecond):
		}
	}
	return time.Since(began)
}

func metrics(t *testing.T, n *Node) string {
	t.Helper()
	resp, err := http.Get(n.Client + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = resp.Body.Close() }()
	b, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}
