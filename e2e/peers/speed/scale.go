package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/proc"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

const (
	scaleShare  = 10  // percent of a core for each node
	scaleRanges = 54  // divides by nine: with 48 ranges, some nodes lead more than others
	scaleEach   = 500 // clients for each node: entries shrink if the clients do not grow with the nodes
)

// scale compares nine nodes with three. Each node has a tenth of a core, so that a small machine can show
// what nine machines do. The benchmark runs outside these limits and needs a core for itself.
func scale(o *options) ([]*figure, error) {
	more := &figure{Name: "puts of nine nodes, compared with three", Unit: "/s", Goal: 2.8}
	older := &figure{Name: "puts of nine nodes, compared with the older release's", Unit: "/s", Goal: 1.5}
	for round := range o.rounds {
		three, err := o.limited(round, "pontoon", 3)
		if err != nil {
			return nil, err
		}
		nine, err := o.limited(round, "pontoon", 9)
		if err != nil {
			return nil, err
		}
		more.add(nine, three)
		fmt.Fprintf(os.Stderr, "round %d: nine nodes %.0f/s, three %.0f/s\n", round+1, nine, three)
		if o.old == "" {
			continue
		}
		old, err := o.limited(round, "old", 9)
		if err != nil {
			return nil, err
		}
		older.add(nine, old)
		fmt.Fprintf(os.Stderr, "round %d: nine nodes of the older release %.0f/s\n", round+1, old)
	}
	if o.old == "" {
		return []*figure{more}, nil
	}
	return []*figure{more, older}, nil
}

// limited returns the puts per second of some nodes, each with its share of a core.
func (o *options) limited(round int, store string, nodes int) (float64, error) {
	args := []string{"--initial-splits", fmt.Sprint(scaleRanges)}
	if store == "pontoon" { // the older release lacks the flag, and always has three replicas
		args = append(args, "--replicas", "3")
	}
	c, err := o.start(fmt.Sprintf("%s-%d-%d", store, nodes, round), store, nodes, args...)
	if err != nil {
		return 0, err
	}
	free, err := limit(c.Cluster)
	defer func() {
		c.Stop()
		free() // a group can only go when its process has ended
	}()
	if err != nil {
		return 0, err
	}
	w := work{"", 8000 * nodes, []string{
		"put", fmt.Sprintf("--val-size=%d", valueBytes), "--key-space-size=1000000000", "--conns=90",
		fmt.Sprint("--clients=", scaleEach*nodes),
	}}
	if err := o.settle(c, w); err != nil {
		return 0, err
	}
	m, err := o.measure(c, w)
	for tries := 1; err != nil && tries < 3; tries++ {
		fmt.Fprintln(os.Stderr, "again:", err)
		m, err = o.measure(c, w)
	}
	return m.perSecond, err
}

const (
	// A busy node gives leaders away after about twenty seconds.
	settleLeast = 45 * time.Second
	settleMost  = 2 * time.Minute
)

// settle repeats a work until the leaders stay where they are.
func (o *options) settle(c *cluster, w work) error {
	var last []uint32
	for began := time.Now(); ; {
		// When a leader moves between nodes as slow as these, some requests may time out.
		if _, err := o.measure(c, w); err != nil {
			fmt.Fprintln(os.Stderr, "again:", err)
		}
		now, err := leaders(c.Cluster)
		took := time.Since(began)
		if err != nil || took > settleMost || took > settleLeast && slices.Equal(now, last) {
			fmt.Fprintf(os.Stderr, "after %.0f s the nodes lead %v ranges\n", took.Seconds(), now)
			return err
		}
		last = now
	}
}

// leaders returns how many ranges each node leads.
func leaders(c *proc.Cluster) (each []uint32, err error) {
	addr := strings.TrimPrefix(c.Nodes[0].Client, "http://")
	conn, err := grpc.NewClient(addr, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	plan, err := pontoonpb.NewAdminClient(conn).Plan(ctx, &pontoonpb.PlanQuery{})
	for _, n := range plan.GetNodes() {
		each = append(each, n.Leaders)
	}
	return each, err
}

// limit gives each node its share of a core. free removes the groups of the nodes, which must have ended.
func limit(c *proc.Cluster) (free func(), err error) {
	var groups []string
	free = func() {
		for _, g := range groups {
			// A group is busy for a moment after its process has ended.
			for end := time.Now().Add(5 * time.Second); os.Remove(g) != nil && time.Now().Before(end); {
				time.Sleep(10 * time.Millisecond)
			}
		}
	}
	for _, n := range c.Nodes {
		group, err := newGroup(fmt.Sprintf("pontoon-speed-%d", n.PID()))
		if err == nil {
			groups = append(groups, group)
			err = os.WriteFile(filepath.Join(group, "cgroup.procs"), fmt.Append(nil, n.PID()), 0o600)
		}
		if err != nil {
			return free, fmt.Errorf(
				"the CPU of processes cannot be limited here, which takes root and cgroups: %w", err,
			)
		}
	}
	return free, nil
}

// newGroup makes a group of processes with a limit, by version 2 or 1 of cgroups. An interrupted run may have
// left one with the same name.
func newGroup(name string) (string, error) {
	const period = 10000 // µs
	quota := period * scaleShare / 100
	if kinds, err := os.ReadFile(
		"/sys/fs/cgroup/cgroup.subtree_control",
	); err == nil && strings.Contains(string(kinds), "cpu") {
		dir := filepath.Join("/sys/fs/cgroup", name)
		return dir, errors.Join(os.MkdirAll(dir, 0o700),
			os.WriteFile(filepath.Join(dir, "cpu.max"), fmt.Appendf(nil, "%d %d", quota, period), 0o600))
	}
	dir := filepath.Join("/sys/fs/cgroup/cpu", name)
	return dir, errors.Join(os.MkdirAll(dir, 0o700),
		os.WriteFile(filepath.Join(dir, "cpu.cfs_period_us"), fmt.Append(nil, period), 0o600),
		os.WriteFile(filepath.Join(dir, "cpu.cfs_quota_us"), fmt.Append(nil, quota), 0o600))
}
