package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/proc"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
)

// cluster is a running cluster of one store.
type cluster struct {
	*proc.Cluster
	bin, dir  string
	clients   []*clientv3.Client // one for each initial node, and for those of growTo
	stopLinks func()
	// recordSize keeps the size of a Pontoon cluster for the table. Only its first call counts.
	recordSize func()
}

// start starts a cluster of a store: pontoon, old or etcd. splits are Pontoon's --initial-splits, if any.
func (o *options) start(name, store string, nodes int, splits string, more ...string) (*cluster, error) {
	return o.launch(name, store, nodes,
		slices.Concat([]string{"--quota-backend-bytes", "17179869184"}, o.shardFlags(store, splits), more))
}

// launch is start with only these flags, and those of the command line.
func (o *options) launch(name, store string, nodes int, flags []string) (*cluster, error) {
	c, err := o.prepare(name, store, nodes, flags)
	if err != nil {
		return nil, err
	}
	if err := c.connect(); err != nil {
		c.Stop()
		return nil, err
	}
	if store == "pontoon" {
		c.recordSize = sync.OnceFunc(func() { o.recordSize(c) })
	}
	if store != "etcd" && o.settings != "" {
		c.command(append([]string{"balance", "settings", "--yes"}, strings.Fields(o.settings)...)...)
	}
	return c, nil
}

// prepare returns a cluster whose nodes have not started.
func (o *options) prepare(name, store string, nodes int, flags []string) (*cluster, error) {
	bin, err := o.program(store)
	if err != nil {
		return nil, err
	}
	args := append([]string{"--log-level", "error"}, flags...)
	switch store {
	case "pontoon":
		args = append(args, strings.Fields(o.flags)...)
	case "old":
		args = append(args, strings.Fields(o.oldFlags)...)
	}
	c := &cluster{bin: bin, dir: filepath.Join(o.dir, name+".data")} // o.dir also has the binaries
	c.stopLinks, c.recordSize = func() {}, func() {}
	err = os.MkdirAll(c.dir, 0o700)
	if err == nil {
		c.Cluster, err = proc.NewCluster(bin, c.dir, nodes, args...)
	}
	if err == nil && o.rtt > 0 {
		c.stopLinks, err = delayPeers(c.Cluster, o.rtt)
	}
	if err != nil {
		return nil, err
	}
	for i, n := range c.Nodes {
		n.AddFlags(o.zoneFlags(store, i)...)
	}
	return c, nil
}

// command runs a command of Pontoon's CLI against the first node. It ends the run if the command fails.
func (c *cluster) command(args ...string) { check(c.tryCommand(args...)) }

func (c *cluster) tryCommand(args ...string) error { return c.tryCommandAt(c.Nodes[0], args...) }

func (c *cluster) tryCommandAt(node *proc.Node, args ...string) error {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Hour)
	defer cancel()
	cmd := exec.CommandContext(ctx, c.bin, append(args, "--endpoints", node.Client)...)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("pontoon %s: %w\n%s", strings.Join(args, " "), err, out)
	}
	return nil
}

// zoneFlags returns the flags that put the i-th node of a store into its zone.
func (o *options) zoneFlags(store string, i int) []string {
	if o.zones == 0 || store == "etcd" {
		return nil
	}
	return []string{"--node-labels", fmt.Sprint("zone=z", i%o.zones+1)}
}

// shardFlags returns the flags that give a store the ranges and replicas of a run.
func (o *options) shardFlags(store, splits string) (flags []string) {
	if store == "etcd" {
		return nil
	}
	if splits != "" {
		flags = []string{"--initial-splits", splits}
	}
	if o.replicas == 0 {
		return flags
	}
	if store == "old" { // the first releases lack the flag, and always have three replicas
		help := must(exec.Command(o.old, "server", "--help").CombinedOutput())
		if !strings.Contains(string(help), "--replicas") {
			return flags
		}
	}
	return append(flags, "--replicas", strconv.Itoa(o.replicas))
}

// connect starts the nodes, connects to each, and writes the key that the read benchmarks get.
func (c *cluster) connect() error {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	defer cancel()
	if err := c.Start(ctx); err != nil {
		return err
	}
	for i := range c.Nodes {
		cl := c.dial(i)
		c.clients = append(c.clients, cl)
		if _, err := cl.Put(ctx, heldKey, strings.Repeat("v", valueBytes)); err != nil {
			return err
		}
	}
	return nil
}

// dial returns a new client of the nodes in turn.
func (c *cluster) dial(i int, options ...grpc.DialOption) *clientv3.Client {
	endpoints := []string{c.Nodes[i%len(c.Nodes)].Client}
	return must(clientv3.New(clientv3.Config{Endpoints: endpoints, Logger: zap.NewNop(), DialOptions: options}))
}

// printSpread shows how many ranges a run has written to, and how many of them the best-placed node lacks. It
// prints nothing unless there are more nodes than replicas.
func (o *options) printSpread(c *cluster) {
	if !o.sharded() {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	admin := pontoonpb.NewAdminClient(c.client(0).ActiveConnection())
	ranges := must(admin.RangeList(ctx, &pontoonpb.RangeListRequest{UserOnly: true})).GetRanges()
	written, most, held := 0, 0, map[uint64]int{}
	for _, r := range ranges {
		if r.GetAppliedRevision() <= 1 {
			continue
		}
		written++
		for _, replica := range r.GetRange().GetReplicas() {
			held[replica.GetNode()]++
			most = max(most, held[replica.GetNode()])
		}
	}
	fmt.Fprintf(os.Stderr, "writes went to %d of %d ranges; every node lacks at least %d of them\n",
		written, len(ranges), written-most)
}

// Stop kills the nodes and deletes their data.
func (c *cluster) Stop() {
	c.recordSize()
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
