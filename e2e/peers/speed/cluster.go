package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/proc"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// cluster is a running cluster of one store.
type cluster struct {
	*proc.Cluster
	dir       string
	clients   []*clientv3.Client // one for each initial node
	stopLinks func()
}

// start starts a cluster of a store: pontoon, old or etcd.
func (o *options) start(name, store string, nodes int, more ...string) (*cluster, error) {
	args := append([]string{"--log-level", "error", "--quota-backend-bytes", "17179869184"}, more...)
	switch store {
	case "pontoon":
		args = append(args, strings.Fields(o.flags)...)
	case "old":
		args = append(args, strings.Fields(o.oldFlags)...)
	}
	c := &cluster{dir: filepath.Join(o.dir, name+".data"), stopLinks: func() {}} // o.dir also has the binaries
	err := os.MkdirAll(c.dir, 0o700)
	if err == nil {
		c.Cluster, err = proc.NewCluster(o.bins[store], c.dir, nodes, args...)
	}
	if err == nil && o.rtt > 0 {
		c.stopLinks, err = delayPeers(c.Cluster, o.rtt)
	}
	if err != nil {
		return nil, err
	}
	if err := c.connect(); err != nil {
		c.Stop()
		return nil, err
	}
	return c, nil
}

// connect starts the nodes, connects to each, and writes the key that the read benchmarks get.
func (c *cluster) connect() error {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	defer cancel()
	if err := c.Start(ctx); err != nil {
		return err
	}
	for _, e := range c.Endpoints() {
		cl, err := clientv3.New(clientv3.Config{Endpoints: []string{e}, Logger: zap.NewNop()})
		if err != nil {
			return err
		}
		c.clients = append(c.clients, cl)
		if _, err := cl.Put(ctx, heldKey, strings.Repeat("v", valueBytes)); err != nil {
			return err
		}
	}
	return nil
}

// Stop kills the nodes and deletes their data.
func (c *cluster) Stop() {
	for _, cl := range c.clients {
		_ = cl.Close()
	}
	for _, n := range c.Nodes {
		_ = n.Kill()
	}
	c.stopLinks()
	_ = os.RemoveAll(c.dir)
}

// client returns the clients of the nodes in turn.
func (c *cluster) client(i int) *clientv3.Client { return c.clients[i%len(c.clients)] }

// leader returns the index of the node that reports itself as the leader.
func (c *cluster) leader(ctx context.Context) (int, error) {
	for i, cl := range c.clients {
		s, err := cl.Status(ctx, c.Nodes[i].Client)
		if err != nil {
			return 0, err
		}
		if s.Leader == s.Header.MemberId {
			return i, nil
		}
	}
	return 0, errors.New("no node is the leader")
}

// procField returns the mean over all nodes of a numeric field of a file in /proc/PID.
func (c *cluster) procField(file, field string) (mean float64, err error) {
	for _, n := range c.Nodes {
		v, err := procField(n, file, field)
		if err != nil {
			return 0, err
		}
		mean += v / float64(len(c.Nodes))
	}
	return mean, nil
}

func procField(n *proc.Node, file, field string) (v float64, err error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/%s", n.PID(), file))
	if err != nil {
		return 0, err
	}
	_, rest, _ := strings.Cut(string(text), "\n"+field+":")
	if _, err := fmt.Sscan(rest, &v); err != nil {
		return 0, fmt.Errorf("failed to read %s of node %s: %w", field, n.Name, err)
	}
	return v, nil
}
