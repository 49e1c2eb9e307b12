package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/proc"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	capacityNodes     = 6
	capacityMemoryMiB = 2048 // the most that a node may take
	capacityRanges    = 60   // at the start
)

// capacityKey rises with i. As in any bulk load, key order saves most of the engine's compactions.
func capacityKey(i int) string { return fmt.Sprintf("c/%013d", i) }

// capacity fills six nodes with -size keys at three replicas, and reports what operating such a store costs.
func capacity(o *options) ([]*figure, error) {
	c, err := o.start("capacity", "pontoon", capacityNodes, evenSplits(o.size, capacityRanges, capacityKey),
		"--replicas", "3", "--quota-backend-bytes=1099511627776", "--memory-limit=1536MiB")
	if err != nil {
		return nil, err
	}
	defer c.Stop()
	b := &bench{cluster: c, o: o, store: "pontoon", ctx: context.Background()}
	seconds := func(name string, f func()) { b.report(name, "s", timed(f)/1000, 0) }
	b.command("balance", "settings", "freeMin=0.001", "--yes") // the nodes share one disk, which the run may fill
	seconds("fill", func() {
		b.fill(o.size, func(i int) clientv3.Op {
			if i%(o.size/20) == 0 {
				fmt.Fprintf(os.Stderr, "%s: %d keys, %.0f MiB per node\n", time.Now().Format(time.TimeOnly), i, b.diskUse())
			}
			return clientv3.OpPut(capacityKey(i), value(o.value))
		})
	})
	b.report("keys and values", "GiB", float64(o.size*(len(capacityKey(0))+o.value))/(1<<30), 0)
	b.report("ranges", "", float64(b.ranges()), 0)
	b.report("disk use of a node", "MiB", b.diskUse(), 0)
	b.randomRequests()
	peak := b.peakMemory(c.Nodes)
	restarted, replaced := c.Nodes[1], c.Nodes[capacityNodes-1]
	check(restarted.Kill())
	seconds("restart after kill -9", func() {
		check(restarted.Start())
		check(restarted.WaitReady(b.ctx))
	})
	seconds("replacement of a node", func() {
		check(must(c.Join()).WaitReady(b.ctx))
		b.command("node", "decommission", replaced.Name, "--yes")
	})
	check(replaced.Kill())
	check(os.RemoveAll(replaced.Dir))
	location := filepath.Join(c.dir, "backups")
	seconds("full backup", func() { b.command("backup", "create", location) })
	b.report("size of the backup", "MiB", dirSize(location), 0)
	if got := must(b.client(0).Get(b.ctx, "c/", clientv3.WithPrefix(), clientv3.WithCountOnly())).Count; got != int64(o.size) {
		return nil, fmt.Errorf("the store has %d of %d keys", got, o.size)
	}
	peak = max(peak, b.peakMemory(c.Nodes[:capacityNodes-1]), b.peakMemory(c.Nodes[capacityNodes:]))
	b.limit("peak memory of a node", "MiB", peak, capacityMemoryMiB)
	return b.limits, nil
}

// randomRequests reports the p99 of gets and puts of random keys.
func (b *bench) randomRequests() {
	for _, clients := range []int{1, 50} {
		for _, put := range []bool{false, true} {
			var (
				mu   sync.Mutex
				took []float64
			)
			parallel(clients, 2000+200*clients, func(i int) {
				op := clientv3.OpGet(capacityKey(rand.IntN(b.o.size)))
				if put {
					op = clientv3.OpPut(string(op.KeyBytes()), value(b.o.value))
				}
				ms := timed(func() { must(b.client(i).Do(b.ctx, op)) })
				mu.Lock()
				defer mu.Unlock()
				took = append(took, ms)
			})
			name := map[bool]string{false: "get", true: "put"}[put]
			b.report(fmt.Sprintf("%s p99, %d clients", name, clients), "ms", quantile(took, 0.99), 0)
		}
	}
}

// peakMemory returns the highest resident memory that one of the nodes has had, in MiB.
func (b *bench) peakMemory(nodes []*proc.Node) (peak float64) {
	for _, n := range nodes {
		peak = max(peak, must(procField(n, "status", "VmHWM"))/1024)
	}
	return peak
}
