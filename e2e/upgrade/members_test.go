package upgrade

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/internal/checkout"
	"github.com/pontoon-kv/pontoon/e2e/proc"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// TestRollingUpgradeKeepsMembers adds and removes a member after an upgrade, and removes another after the rollback. Each
// release must honor the changes that the other has made, although they store the members differently.
func TestRollingUpgradeKeepsMembers(t *testing.T) {
	c := startSplit(t, checkout.Latest, 4, func(c *cluster) string { return c.last }, []string{"m"}, "--replicas", "3")
	cli, err := clientv3.New(clientv3.Config{Endpoints: endpoints(c.Nodes[:2]), Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	defer cli.Close()
	if _, err := cli.Put(c.ctx, "k", "v"); err != nil {
		t.Fatal(err)
	}
	roll := func(bin string) {
		for i := range c.Nodes {
			c.restart(i, bin)
			c.well()
		}
	}
	c.well()
	roll(c.now)
	if _, err := c.Join(); err != nil {
		t.Fatal(err)
	}
	c.awaitReady(c.Nodes)
	c.well()
	first := c.removeThird(cli)
	roll(c.last)
	c.expectRemoved(first, c.last)
	second := c.removeThird(cli)
	roll(c.now)
	c.expectRemoved(second, c.now)
	c.finish()

	c.stop(c.Nodes)
	c.launch(c.Nodes, c.now)
	c.awaitReady(c.Nodes)
	c.expectRemoved(first, c.now)
	c.well()
	if list, err := cli.MemberList(c.ctx); err != nil || len(list.Members) != len(c.Nodes) {
		t.Errorf("the members are %v, %v", list, err)
	}
	if got, err := cli.Get(c.ctx, "k"); err != nil || got.Count != 1 {
		t.Errorf("the key is missing: %v", err)
	}
	c.equal()
}

// removeThird stops the third node and then removes it, so that it has to learn of that from its peers.
func (c *cluster) removeThird(cli *clientv3.Client) *proc.Node {
	c.t.Helper()
	list, err := cli.MemberList(c.ctx)
	if err != nil {
		c.t.Fatal(err)
	}
	n := c.Nodes[2]
	id := list.Members[slices.IndexFunc(list.Members, func(m *pb.Member) bool { return m.Name == n.Name })].ID
	c.stop(c.Nodes[2:3])
	c.Nodes = slices.Delete(c.Nodes, 2, 3)
	if _, err := cli.MemberRemove(c.ctx, id); err != nil {
		c.t.Fatal(err)
	}
	c.well()
	return n
}

// expectRemoved starts a removed node, which must exit without becoming ready.
func (c *cluster) expectRemoved(n *proc.Node, bin string) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.ctx, time.Minute)
	defer cancel()
	c.launch([]*proc.Node{n}, bin)
	if err := n.WaitReady(ctx); err == nil || ctx.Err() != nil || !strings.Contains(err.Error(), "removed") {
		_ = n.Kill()
		c.t.Fatalf("%s does not exit as removed: %v", n.Name, err)
	}
}
