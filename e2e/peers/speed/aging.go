package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/proc"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	agingNodes   = 5
	agingPrefix  = "/tenants/"
	agingCycle   = 5 * time.Minute // shorter in a run of less than four
	agingTimeout = 5 * time.Minute // of a tenant's life, or of a maintenance step
	rootLogin    = "root:root"
)

// agingFlags keep history, memtables and caches small, so that they are full after the first quarter of a run.
var agingFlags = []string{
	"--auto-compaction-retention", "1m", "--engine-memtable-bytes", "4MiB", "--engine-cache-bytes", "32MiB",
	"--bcrypt-cost", "4", "--enable-pprof",
}

// aging is a cluster whose tenants and nodes come and go while its live data stays constant, so whatever keeps growing
// is a leak.
type aging struct {
	*cluster
	members   []*proc.Node // the initial nodes
	endpoints []string     // of the members
	root      *clientv3.Client
	standby   *cluster
	backups   string
	checks    tally
}

// soakAging repeats a cycle of maintenance under the load of short-lived tenants. A restart would hide a leak, so it
// measures two nodes that are restarted only before the first sample and after the last. One of them has the sequencer.
//
// Tenants are created, write under a lock, and are deleted. Each compares its events, list and count with its writes, and
// waits for its leases to expire. No request may fail. In each cycle, a node joins, three nodes restart in turn, and the
// new node is decommissioned. A backup is then restored into a new cluster, and compared. A standby follows the cluster,
// and is compared and cut at the end.
//
// On the two nodes and the standby, the last quarter's median may exceed the second quarter's by 10% for goroutines
// (without idle gRPC workers), descriptors and metric series, and by 20% for heap and disk use.
func soakAging(o *options) []*figure {
	quarter := o.duration(time.Hour) / 4
	cycles := 4 * max(1, int(quarter/agingCycle))
	cycle := 4 * quarter / time.Duration(cycles)
	a := startAging(o, cycle)
	defer a.stop()
	adopter, stopAdopter := a.startAdopter()
	defer stopAdopter()
	stopTenants := a.startTenants(o.tenants)

	a.restart(a.members)
	sequencer := must(a.leader(context.Background()))
	nodes := slices.Concat(a.members[sequencer:], a.members[:sequencer])
	spared, restarted := nodes[:2], nodes[2:]
	var use trends
	for i := range cycles {
		end := time.Now().Add(cycle)
		a.withExtraNode(func() { a.restart(restarted) })
		a.checks.add("restores", a.checkRestore())
		a.checks.add("checks of the standby", a.awaitStandby())
		for left := samplesPerCycle; left > 0; left-- {
			time.Sleep(time.Until(end) / time.Duration(left))
			use.addNodes("two nodes without restarts", spared)
			use.addNodes("standby", a.standby.Nodes)
			use.addProcess("adopter", adopter)
			use.addDisks("all nodes", a.members)
		}
		fmt.Fprintf(os.Stderr, "%s cycle %d of %d: %v\n", time.Now().Format(time.TimeOnly), i+1, cycles, &use)
		o.saveState(fmt.Sprint("aging-", i+1), spared)
		o.saveState(fmt.Sprint("standby-", i+1), a.standby.Nodes)
	}
	a.restart(a.members)
	stopTenants()
	a.checks.add("checks of the standby", a.cutStandby())
	a.checks.add("checks of the replicas", a.checkReplicas())
	a.checks.add("checks of the backups", a.tryCommand("backup", "verify", a.backups, "--user", rootLogin))
	return append(use.figures(), a.checks.figures...)
}

func startAging(o *options, cycle time.Duration) *aging {
	nodes, replicas := agingNodes, scaleReplicas
	if o.sharded() {
		nodes, replicas = o.nodes, o.replicas
	}
	c := must(o.launch("aging", "pontoon", nodes, append([]string{"--replicas", fmt.Sprint(replicas)}, agingFlags...)))
	a := &aging{
		cluster: c, members: slices.Clone(c.Nodes), endpoints: c.Endpoints(), backups: filepath.Join(c.dir, "backups"),
		standby: must(o.launch("standby", "pontoon", 1, agingFlags)),
	}
	check(os.Mkdir(a.backups, 0o700))
	c.command("balance", "settings", "--yes", "splitBytes=1MiB", "mergeAfter=30s", "moveAgainAfter=30s")
	c.command("backup", "schedule", a.backups, "--every", "30s", "--full", max(2*cycle, time.Minute).String())
	ctx, cancel := context.WithTimeout(context.Background(), agingTimeout)
	defer cancel()
	must(c.client(0).UserAdd(ctx, "root", "root"))
	must(c.client(0).UserGrantRole(ctx, "root", "root"))
	must(c.client(0).AuthEnable(ctx))
	for i, anonymous := range c.clients {
		_ = anonymous.Close()
		c.clients[i] = must(login("root", a.endpoints[i]))
	}
	a.root = must(login("root", a.endpoints...))
	return a
}

func (a *aging) stop() {
	_ = a.root.Close()
	a.standby.Stop()
	a.Stop()
}

func (a *aging) asRoot(args ...string) { a.command(append(args, "--user", rootLogin)...) }

// restart restarts each node as soon as the previous one is ready.
func (a *aging) restart(nodes []*proc.Node) {
	for _, n := range nodes {
		err := n.Stop(time.Minute)
		if code := n.ExitCode(); err == nil && code > 0 {
			err = fmt.Errorf("%s exited with code %d:\n%s", n.Name, code, n.LogTail(20))
		}
		a.checks.add("restarts", err)
		check(n.Start())
		awaitReady(n)
	}
}

func awaitReady(n *proc.Node) {
	ctx, cancel := context.WithTimeout(context.Background(), agingTimeout)
	defer cancel()
	check(n.WaitReady(ctx))
}

// withExtraNode adds a node for the duration of f.
func (a *aging) withExtraNode(f func()) {
	n := must(a.Join())
	awaitReady(n)
	f()
	a.asRoot("node", "decommission", n.Name, "--yes")
	check(n.Kill())
	check(os.RemoveAll(n.Dir))
}

// checkReplicas repeats range check until it has compared all replicas, which it cannot while a range moves or merges.
func (a *aging) checkReplicas() (err error) {
	const exitIncomplete = 3
	await(time.Minute, func() bool {
		err = a.tryCommand("range", "check", "--user", rootLogin)
		exit, ok := errors.AsType[*exec.ExitError](err)
		return !ok || exit.ExitCode() != exitIncomplete
	})
	return err
}

// checkRestore restores the current revision from the backups into a new cluster, and compares the keys.
func (a *aging) checkRestore() error {
	want, revision := permanentKeys(a.root)
	a.asRoot("backup", "create", a.backups)
	dir := must(os.MkdirTemp(a.dir, "restored"))
	defer func() { _ = os.RemoveAll(dir) }()
	restored := must(proc.NewCluster(a.bin, dir, 1, "--import", a.backups, "--import-revision", fmt.Sprint(revision)))
	defer restored.Stop()
	ctx, cancel := context.WithTimeout(context.Background(), agingTimeout)
	defer cancel()
	if err := restored.Start(ctx); err != nil {
		return err
	}
	cl := must(login("root", restored.Endpoints()...))
	defer func() { _ = cl.Close() }()
	got, _ := permanentKeys(cl)
	return compareKeys(fmt.Sprint("the restore of revision ", revision), got, want)
}

// permanentKeys returns the tenants' keys and values, without those that may expire during a comparison.
func permanentKeys(cl *clientv3.Client) (values map[string]string, revision int64) {
	ctx, cancel := context.WithTimeout(context.Background(), agingTimeout)
	defer cancel()
	resp := must(cl.Get(ctx, agingPrefix, clientv3.WithPrefix()))
	values = map[string]string{}
	for _, kv := range resp.Kvs {
		if kv.Lease == 0 {
			values[string(kv.Key)] = string(kv.Value)
		}
	}
	return values, resp.Header.Revision
}

// startAdopter starts the process that keeps the standby current.
func (a *aging) startAdopter() (pid int, stop func()) {
	log := must(os.Create(filepath.Join(a.standby.dir, "adopter.log")))
	defer func() { _ = log.Close() }()
	must(a.mark()) // so that there is something to adopt
	cmd := exec.Command(a.bin, "adopt", "start", "standby", "--yes", "--prefix", agingPrefix,
		"--from", strings.Join(a.endpoints, ","), "--from-user", rootLogin, "--endpoints", a.standby.Nodes[0].Client)
	cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = log, log, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	check(cmd.Start())
	check(a.awaitStandby())
	return cmd.Process.Pid, func() { _ = cmd.Process.Kill(); _ = cmd.Wait() }
}

const markKey = agingPrefix + "mark"

// mark writes a new value to markKey.
func (a *aging) mark() (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), agingTimeout)
	defer cancel()
	now := time.Now().String()
	return now, failure(a.root.Put(ctx, markKey, now))
}

// awaitStandby waits until a new write has reached the standby.
func (a *aging) awaitStandby() error {
	want, err := a.mark()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if !await(time.Minute, func() bool {
		resp, err := a.standby.client(0).Get(ctx, markKey)
		return err == nil && len(resp.Kvs) == 1 && string(resp.Kvs[0].Value) == want
	}) {
		return errors.New("a write did not reach the standby within a minute")
	}
	return nil
}

// cutStandby compares the standby with its idle source, and then opens it. The cut could repair a difference.
func (a *aging) cutStandby() error {
	if err := a.awaitStandby(); err != nil {
		return err
	}
	want, _ := permanentKeys(a.root)
	got, _ := permanentKeys(a.standby.client(0))
	if err := compareKeys("the standby", got, want); err != nil {
		return err
	}
	a.standby.command("adopt", "cut", "standby", "--yes", "--stop-source", "--from-user", rootLogin, "--keep-history", "1s")
	return nil
}

// tally counts the checks of each kind that passed. A failure does not end the run, which would lose its other results.
type tally struct {
	mu      sync.Mutex
	figures []*figure
}

func (t *tally) add(kind string, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	name := kind + ": successful / all"
	at := slices.IndexFunc(t.figures, func(f *figure) bool { return f.Name == name })
	if at < 0 {
		at, t.figures = len(t.figures), append(t.figures, &figure{Name: name, A: []float64{0}, B: []float64{0}, Goal: 1})
	}
	f := t.figures[at]
	if f.B[0]++; err == nil {
		f.A[0]++
		return
	}
	f.Invalid = err.Error()
	fmt.Fprintf(os.Stderr, "%s FAILED: %s: %v\n", time.Now().Format(time.TimeOnly), kind, err)
}
