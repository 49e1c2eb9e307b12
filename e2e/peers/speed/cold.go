package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/proc"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	coldReplicas = 3
	// coldMemoryMin is the smallest cgroup of which the least --memory-limit is three quarters, as by default.
	coldMemoryMin = 342 << 20
	// coldCompactions is the number of compactions during the workload.
	coldCompactions = 15
	// A node restarts and another joins in these steps, each of which ends with a compaction.
	coldRestartStep = 3
	coldJoinStep    = 9
)

// coldRun is one run of the mode cold.
type coldRun struct {
	*bench
	keys     int   // that were loaded
	loadedAt int64 // revision
}

// cold loads three nodes, restarts them with a quarter of their data as memory, and runs a mixed workload while one
// node restarts and a fourth joins.
func cold(o *options) ([]*figure, error) {
	bin := must(o.program("pontoon"))
	groups, err := newMemoryGroups(coldReplicas + 1)
	if err != nil {
		return nil, err
	}
	r := &coldRun{bench: &bench{o: o, store: "pontoon", ctx: context.Background()}}
	release := sync.OnceFunc(func() {
		if r.cluster != nil {
			r.Stop()
		}
		groups.remove()
	})
	beforeAbort.Store(&release)
	defer release()
	o.bins["pontoon"] = must(groups.launcher(o.dir, bin))
	r.cluster = must(o.start("cold", "pontoon", coldReplicas, "",
		"--replicas", fmt.Sprint(coldReplicas), "--quota-backend-bytes=1099511627776", "--log-level=warn"))
	r.command("balance", "settings", "freeMin=0.001", "--yes") // the nodes share one disk, which the run may fill
	r.loadKeys()

	r.Cluster.Stop()
	data := r.tableBytes()
	memory := max(data/4, coldMemoryMin)
	r.report("tables per key, after the load", "bytes", data/float64(r.keys), 0)
	if o.quick {
		r.report("memory of a node", "MiB", memory/(1<<20), 0)
	} else {
		r.limit("memory of a node", "MiB", memory/(1<<20), data/4/(1<<20))
	}
	check(groups.limit(int64(memory)))
	r.report("start of all nodes", "s", timed(func() { check(r.Start(r.ctx)) })/1000, 0)
	r.until("all ranges serve", func() bool {
		_, err := r.client(0).Get(r.ctx, coldPrefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
		return err == nil
	})
	time.Sleep(3 * time.Second) // leaders move to their places
	r.runWorkload(o.duration(15 * time.Minute))
	return r.limits, nil
}

// loadedValue is the first value of key i.
func (r *coldRun) loadedValue(i int) string {
	return noise()[i*r.o.value%(len(noise())-r.o.value):][:r.o.value]
}

func (r *coldRun) userBytes(puts int) float64 {
	return float64(puts * (len(coldKey(0)) + r.o.value))
}

// loadKeys writes ascending keys until it has -size, or -load-time has passed. It compacts once a minute.
func (r *coldRun) loadKeys() {
	const loaders = 32
	var taken atomic.Int64
	began, compacted := time.Now(), time.Now()
	compact := func() {
		r.loadedAt = must(r.client(0).Get(r.ctx, heldKey)).Header.Revision
		if _, err := r.client(0).Compact(r.ctx, r.loadedAt); !errors.Is(err, rpctypes.ErrCompacted) {
			check(err)
		}
	}
	parallel(loaders, loaders, func(loader int) {
		for r.o.loadTime == 0 || time.Since(began) < r.o.loadTime || taken.Load() == 0 {
			first := int(taken.Add(fillBatch)) - fillBatch
			if first >= r.o.size {
				return
			}
			if r.loadBatch(r.client(loader), first); loader == 0 && time.Since(compacted) > time.Minute {
				compact()
				compacted = time.Now()
				fmt.Fprintf(os.Stderr, "%s: %d keys, %.0f MiB per node\n", compacted.Format(time.TimeOnly), first, r.diskUse())
			}
		}
	})
	r.keys = min(int(taken.Load()), r.o.size)
	r.report("loaded", "million keys", float64(r.keys)/1e6, 0)
	r.report("load rate", "thousand keys/s", float64(r.keys)/1000/time.Since(began).Seconds(), 0)
	r.report("load: written per user byte and replica", "bytes", countersOf(r.Nodes...).written/coldReplicas/r.userBytes(r.keys), 0)
	compact()
}

// loadBatch writes one transaction. The load is as fast as possible, so it retries what the nodes reject.
func (r *coldRun) loadBatch(cl *clientv3.Client, first int) {
	var ops []clientv3.Op
	for i := first; i < min(first+fillBatch, r.o.size); i++ {
		ops = append(ops, clientv3.OpPut(coldKey(i), r.loadedValue(i)))
	}
	var err error
	await(5*time.Minute, func() bool {
		if _, err = cl.Txn(r.ctx).Then(ops...).Commit(); err != nil && !errors.Is(err, rpctypes.ErrTooManyRequests) {
			fmt.Fprintln(os.Stderr, "retrying a transaction of the load:", err)
			time.Sleep(time.Second)
		}
		return err == nil
	})
	check(err)
}

// tableBytes returns the size of the tables and blob files of all nodes, per replica.
func (r *coldRun) tableBytes() (bytes float64) {
	for _, pattern := range []string{"*.sst", "*.blob"} {
		for _, file := range must(filepath.Glob(filepath.Join(r.dir, "n*", "data", pattern))) {
			bytes += dirSize(file) * (1 << 20) / coldReplicas
		}
	}
	return bytes
}

// counters are totals of running processes, and the age of their oldest backlog.
type counters struct{ read, written, collected, elections, backlog float64 }

func countersOf(nodes ...*proc.Node) (c counters) {
	for _, n := range nodes {
		c.read += must(procField(n, "io", "read_bytes"))
		c.written += must(procField(n, "io", "write_bytes"))
		scrape := fetch(n, "/metrics")
		c.backlog = max(c.backlog, metricIn(scrape, "pontoon_gc_backlog_age_seconds"))
		c.collected += metricIn(scrape, "pontoon_gc_versions_total")
		c.elections += metricIn(scrape, `pontoon_raft_failover_elections_total{group="data"}`) +
			metricIn(scrape, `pontoon_raft_failover_elections_total{group="placement"}`)
	}
	return c
}

// runWorkload compacts in steps, each time up to the revision of the step before.
func (r *coldRun) runWorkload(length time.Duration) {
	before, load := countersOf(r.Nodes...), r.startLoad()
	step, floor, backlog := length/coldCompactions, r.loadedAt, 0.0
	// Garbage may stay for two steps. Leaders raise the physical floor at least every 10 s.
	grace, due := 2*step+10*time.Second, 0
	period := coldPeriod{name: "before the join", began: time.Now(), counters: &before}
	for i := range coldCompactions {
		revision, garbage := load.history.progress()
		time.Sleep(step / 2)
		switch i {
		case coldRestartStep:
			r.restartNode(load, &before)
		case coldJoinStep:
			// The copies to the new node would hide what the workload itself reads and writes.
			atJoin := r.reportPeriod(period, load)
			period = coldPeriod{name: "from the join on", began: time.Now(), counters: &atJoin}
			check(must(r.Join()).WaitReady(r.ctx))
		}
		time.Sleep(step / 2)
		now := countersOf(r.Nodes...)
		backlog = max(backlog, now.backlog)
		if revision > floor {
			floor = revision
			load.measure("compaction", func(ctx context.Context) error { _, err := r.client(0).Compact(ctx, floor); return err })
		}
		if time.Duration(coldCompactions-1-i)*step >= grace {
			due = garbage
		}
		fmt.Fprintf(os.Stderr, "%s: %d versions compacted, %.0f collected per replica, %.0f MiB of tables\n", time.Now().Format(time.TimeOnly),
			garbage, (now.collected-before.collected)/coldReplicas, r.tableBytes()/(1<<20))
	}
	after := r.reportPeriod(period, load)
	load.stop()
	r.report("tables per key, at the end", "bytes", r.tableBytes()/float64(r.keys), 0)
	r.report("peak resident memory of a node", "MiB", r.peakMemory(r.Nodes), 0)
	r.report("errors during the restart", "", float64(load.excused), 0)
	r.none("other errors", float64(load.failed))
	r.none("elections, apart from the restart", after.elections-before.elections)
	r.limit("age of the collection backlog", "s", backlog, grace.Seconds())
	// A replica that moves may be removed before it has collected its garbage.
	r.limit("overdue garbage", "%", 100*max(0, 1-(after.collected-before.collected)/coldReplicas/float64(max(due, 1))), 5)
	joined := metric(r.Nodes[coldReplicas], `pontoon_raft_groups{group="data",role="follower"}`) + float64(leaders(r.Nodes[coldReplicas]))
	r.report("replicas on the new node", "", joined, 0)
	r.none("nodes without replicas", max(0, 1-joined))
	check(load.history.verify())
}

// coldPeriod is a part of the workload that is reported by itself.
type coldPeriod struct {
	name     string
	began    time.Time
	counters *counters // at its beginning; a restart adjusts them
}

// reportPeriod reports the requests and the disk traffic of a period that ends now. It returns the current counters.
func (r *coldRun) reportPeriod(p coldPeriod, load *coldLoad) counters {
	latencies := load.takeLatencies()
	seconds := time.Since(p.began).Seconds()
	now := countersOf(r.Nodes...)
	for _, kind := range slices.Sorted(maps.Keys(latencies)) {
		took := latencies[kind]
		fmt.Printf("%s, %s: %.1f/s, p50 %.1f ms, p99 %.1f ms, max %.0f ms\n",
			p.name, kind, float64(len(took))/seconds, quantile(took, 0.5), quantile(took, 0.99), quantile(took, 1))
	}
	puts := len(latencies["update"]) + len(latencies["create"])
	writtenPerReplica := (now.written - p.counters.written) / coldReplicas
	readMiB := (now.read - p.counters.read) / (1 << 20)
	r.report(p.name+": written per user byte and replica", "bytes", writtenPerReplica/r.userBytes(puts), 0)
	r.report(p.name+": disk reads of all nodes", "MiB/s", readMiB/seconds, 0)
	return now
}

// none reports a count that must be 0.
func (r *coldRun) none(name string, count float64) {
	if r.limit(name, "", count, 0); count > 0 {
		r.limits[len(r.limits)-1].Invalid = "expected none"
	}
}

// restartNode restarts the node that has no clients. It adjusts the baseline for the counters that the node loses, and
// for the elections meanwhile.
func (r *coldRun) restartNode(load *coldLoad, baseline *counters) {
	n := r.Nodes[coldReplicas-1]
	lost, elections := countersOf(n), countersOf(r.Nodes...).elections
	load.restarts.Add(1)
	r.report("restart of a node", "s", timed(func() {
		check(errors.Join(n.Stop(time.Minute), n.Start(), n.WaitReady(r.ctx)))
	})/1000, 0)
	load.restarts.Add(1)
	baseline.read -= lost.read
	baseline.written -= lost.written
	baseline.collected -= lost.collected
	baseline.elections += countersOf(r.Nodes...).elections - elections
}

// coldKey rises with i. As in any bulk load, key order saves most of the engine's compactions.
func coldKey(i int) string { return fmt.Sprintf("c/%013d", i) }

// peakMemory returns the highest resident memory that one of the nodes has had, in MiB.
func (b *bench) peakMemory(nodes []*proc.Node) (peak float64) {
	for _, n := range nodes {
		peak = max(peak, highWaterMiB(n.PID()))
	}
	return peak
}
