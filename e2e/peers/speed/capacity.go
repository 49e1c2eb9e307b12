package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/proc"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	capacityRoot      = "/store/"
	capacityPrefix    = capacityRoot + "keys/" // as in a keySet
	capacityRanges    = 16                     // at the start
	capacityMemoryMiB = 3072                   // the default --memory-limit on a machine with 4 GiB
	capacityParts     = 10                     // of the load, so that its files take little disk space
	changedShare      = 0.01                   // of the keys, between the full and the incremental backup
	capacityPatience  = 2 * time.Hour
)

// capacity reports what it costs to operate a store of -size keys. With -large, it also compares the times per key.
func capacity(o *options) ([]*figure, error) {
	sheet := o.newSheet()
	base := measureCapacity(sheet, o.size)
	if o.large == 0 {
		return sheet.figures, nil
	}
	for i, step := range measureCapacity(sheet, o.large) {
		sheet.add(&figure{
			Name: fmt.Sprintf("%s, time per key of %d keys compared with %d", step.name, o.large, o.size), Unit: "µs",
			A: []float64{step.microsPerKey}, B: []float64{base[i].microsPerKey}, Goal: slowdownMax, Less: true,
		})
	}
	return sheet.figures, nil
}

// capacityRun operates one store.
type capacityRun struct {
	*turn
	keys    int
	callers *capacityClients
	backups string
	steps   []capacityStep
}

// capacityStep is the cost of an operation.
type capacityStep struct {
	name         string
	microsPerKey float64
}

func measureCapacity(sheet *sheet, keys int) []capacityStep {
	o := sheet.o
	flags := append(o.shardFlags("pontoon", ""), fmt.Sprintf("--memory-limit=%dMiB", capacityMemoryMiB))
	c := must(o.launch("capacity", "pontoon", o.nodes, flags))
	r := &capacityRun{keys: keys, backups: filepath.Join(o.dir, "backups")}
	r.turn = &turn{bench: &bench{cluster: c, o: o, store: "pontoon", ctx: context.Background()}, sheet: sheet}
	r.callers = &capacityClients{run: r}
	r.command("balance", "settings", "freeMin=0.001", "--yes") // the nodes share one disk, which the run may fill
	defer func() { check(os.RemoveAll(r.backups)) }()

	r.loadKeys()
	r.settle("after the load")
	var undisturbed latencies
	r.callers.during(stepCallers, &undisturbed, func() { time.Sleep(10 * time.Second) })
	r.callers.show("without an operation", &undisturbed)
	r.step("restart", r.restartNode)
	r.step("replacement of a node", r.replaceNode)
	r.settle("after the replacement")
	r.backUp("full backup")
	r.changeKeys()
	r.backUp("incremental backup")
	r.command("backup", "create", r.backups) // with the puts of the clients during the previous one
	sample := r.sampleKeys()
	r.Stop() // the disk need not hold two clusters
	r.restore(flags, sample)
	return r.steps
}

// key rises with i, and is evenly distributed, as pontoon range presplit assumes.
func (r *capacityRun) key(i int) string {
	return fmt.Sprintf("%s%016x", capacityPrefix, uint64(i)*(math.MaxUint64/uint64(r.keys)))
}

// name distinguishes the figures of the two sizes.
func (r *capacityRun) name(figure string) string { return fmt.Sprintf("%d keys, %s", r.keys, figure) }

// step reports the duration of an operation, with the latency of clients and the memory of the nodes meanwhile.
func (r *capacityRun) step(name string, operate func()) {
	var observed latencies
	seconds := timed(func() { r.callers.during(stepCallers, &observed, operate) }) / 1000
	r.showStep(name, seconds)
	r.callers.show(name, &observed)
}

func (r *capacityRun) showStep(name string, seconds float64) {
	r.steps = append(r.steps, capacityStep{name, 1e6 * seconds / float64(r.keys)})
	r.show(r.name(name), "s", seconds)
	var peak float64
	for _, n := range r.Nodes {
		peak = max(peak, highWaterMiB(n.PID()))
		check(os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", n.PID()), []byte("5"), 0o600)) // resets the peak
	}
	r.showMemory(name+": peak memory of a node", peak)
}

func (r *capacityRun) showMemory(name string, mib float64) {
	r.logf("%s: %.0f MiB", name, mib)
	r.sheet.add(&figure{Name: r.name(name), Unit: "MiB", A: []float64{mib}, B: []float64{capacityMemoryMiB}, Goal: 1, Less: true})
}

// settle waits for rebalancing and for the engines' compactions, so that the next step is measured alone.
func (r *capacityRun) settle(when string) {
	r.awaitRest()
	r.awaitIdle()
	r.showSize(r.name(when))
}

// loadKeys follows the manual's steps for a bulk load. Its time excludes the writing of the files.
func (r *capacityRun) loadKeys() {
	r.command("range", "presplit", capacityPrefix, "--ranges", fmt.Sprint(capacityRanges), "--alphabet", "hex", "--yes")
	loader := &keysRun{bench: r.bench}
	var elapsed time.Duration
	var observed latencies
	for part := range capacityParts {
		first, end := part*r.keys/capacityParts, (part+1)*r.keys/capacityParts
		keys := keySet{root: capacityRoot, size: end - first}
		file := loader.writeKeys(keys.size, func(i int) string { return r.key(first + i) })
		r.callers.during(loadCallers, &observed, func() {
			elapsed += loader.runCommand(keys, "load", "Created", file, "--yes").elapsed
		})
		check(os.Remove(file))
		r.callers.loaded = end
	}
	r.showStep("load", elapsed.Seconds())
	r.callers.show("load", &observed)
}

// restartNode kills the last node, which the clients do not use, and waits until it is ready again.
func (r *capacityRun) restartNode() {
	node := r.Nodes[r.o.nodes-1]
	check(node.Kill())
	check(node.Start())
	check(node.WaitReady(r.ctx))
}

// replaceNode loses the last node with its disk, adds another, and waits until every range has all its replicas again.
func (r *capacityRun) replaceNode() {
	last := r.o.nodes - 1
	lost := r.Nodes[last]
	lostID := must(r.client(last).Status(r.ctx, lost.Client)).Header.MemberId
	check(lost.Kill())
	check(os.RemoveAll(lost.Dir))
	// The command refuses until the cluster has noticed the failure.
	r.retry("remove the lost node", func(context.Context) error {
		return r.tryCommand("node", "decommission", lost.Name, "--lost", "--yes", "--no-wait")
	})
	check(must(r.Join()).WaitReady(r.ctx))
	check(r.clients[last].Close())
	r.Nodes = slices.Delete(r.Nodes, last, last+1) // the later steps measure every node
	r.clients[last] = r.dial(last)
	for end := time.Now().Add(capacityPatience); !r.isReplicatedWithout(lostID); time.Sleep(time.Second) {
		if time.Now().After(end) {
			abort(fmt.Errorf("the ranges are not repaired after %v", capacityPatience))
		}
	}
}

func (r *capacityRun) isReplicatedWithout(lost uint64) bool {
	resp, err := r.admin().RangeList(r.ctx, &pontoonpb.RangeListRequest{UserOnly: true})
	if err != nil {
		return false
	}
	for _, info := range resp.Ranges {
		voters := 0
		for _, replica := range info.Range.Replicas {
			if !replica.Learner && replica.Node != lost {
				voters++
			}
		}
		if voters < r.o.replicas {
			return false
		}
	}
	return true
}

func (r *capacityRun) backUp(name string) {
	before := dirSize(r.backups)
	r.step(name, func() { r.command("backup", "create", r.backups) })
	r.show(r.name(name+": size"), "MiB", dirSize(r.backups)-before)
}

// changeKeys overwrites keys in all ranges.
func (r *capacityRun) changeKeys() {
	const stride = int(1 / changedShare)
	r.fill(r.keys/stride, func(i int) clientv3.Op { return clientv3.OpPut(r.key(i*stride), textValue(i, r.o.value)) })
}

// sampleKeys counts the keys, and returns the values of some from all ranges.
func (r *capacityRun) sampleKeys() (values []string) {
	const samples = 997 // a prime, so that the sample has both changed and unchanged keys
	count := must(r.client(0).Get(r.ctx, capacityPrefix, clientv3.WithPrefix(), clientv3.WithCountOnly())).Count
	if count != int64(r.keys) {
		abort(fmt.Errorf("the store has %d of %d keys", count, r.keys))
	}
	for i := range samples {
		resp := must(r.client(0).Get(r.ctx, r.key(i*r.keys/samples)))
		values = append(values, string(resp.Kvs[0].Value))
	}
	return values
}

// restore imports the backups on all nodes of a new cluster at once, and starts it. The cluster must have the sample's values.
func (r *capacityRun) restore(flags []string, sample []string) {
	c := must(r.o.prepare("restored", "pontoon", r.o.nodes, flags))
	defer c.Stop()
	r.cluster = c
	peaks := make([]float64, len(c.Nodes))
	seconds := timed(func() {
		parallel(len(c.Nodes), len(c.Nodes), func(i int) { peaks[i] = r.importBackups(c.Nodes[i]) })
		check(c.connect())
	}) / 1000
	r.showStep("restore", seconds)
	r.showMemory("restore: peak memory of an import", slices.Max(peaks))
	r.showSize(r.name("after the restore"))
	if !slices.Equal(r.sampleKeys(), sample) {
		r.fail(r.name("the restore has the latest values"), errors.New("some differ"))
	}
}

func (r *capacityRun) importBackups(n *proc.Node) (peakMiB float64) {
	return runProcess(n.ImportCommand(r.ctx, r.backups)).peakMiB
}
