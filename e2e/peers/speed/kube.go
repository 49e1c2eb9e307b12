package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// controlPlane writes as the API servers of a cluster with -size nodes and as many pods do: 70% node leases,
// 20% pods and 10% events. Three API servers watch with prev_kv, and history is compacted every 30 seconds.
type controlPlane struct {
	*bench
	revisions          [len(kubeKinds)][]int64
	expected, received atomic.Int64 // events
	stop               func()
}

var kubeKinds = [...]struct {
	prefix string
	bytes  int
}{{"/registry/leases/", 500}, {"/registry/pods/", 4096}}

const (
	kubeClients  = 200
	kubeWatchers = 3
	// Events share a lease for a minute and expire later, so their number levels off.
	eventLeaseReuse, eventTTL = time.Minute, 300
)

func (b *bench) startControlPlane() *controlPlane {
	k := &controlPlane{bench: b}
	for kind := range k.revisions {
		k.revisions[kind] = make([]int64, b.o.size)
	}
	b.load("create", 0, kubeClients, 2*b.o.size, func(i int) { k.write(i%2, i/2) })
	ctx, cancel := context.WithCancel(b.ctx)
	var wg sync.WaitGroup
	k.stop = func() { cancel(); wg.Wait() }
	from := must(b.client(0).Get(ctx, heldKey)).Header.Revision + 1
	for i := range kubeWatchers {
		for _, kind := range kubeKinds {
			events := b.client(i).Watch(ctx, kind.prefix, clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithRev(from))
			wg.Go(func() {
				for resp := range events {
					k.received.Add(int64(len(resp.Events)))
				}
			})
		}
	}
	wg.Go(func() {
		for rev := from - 1; clock.Sleep(ctx, 30*time.Second); {
			now := must(b.client(0).Get(b.ctx, heldKey)).Header.Revision
			if now > rev {
				must(b.client(0).Compact(b.ctx, rev))
				rev = now
			}
		}
	})
	return k
}

func (k *controlPlane) write(kind, i int) {
	key := fmt.Sprintf("%sns-%d/object-%d", kubeKinds[kind].prefix, i%100, i)
	k.revisions[kind][i] = k.update(k.client(i), key, value(kubeKinds[kind].bytes), k.revisions[kind][i])
}

// run writes for a while, at perSecond or as fast as possible if that is 0, and waits for all events. It returns
// the latencies in milliseconds.
func (k *controlPlane) run(d time.Duration, perSecond float64) (latencies []float64) {
	var mu sync.Mutex
	end := time.Now().Add(d)
	parallel(kubeClients, kubeClients, func(me int) {
		var (
			took    []float64
			lease   clientv3.LeaseID
			granted time.Time
		)
		for due := time.Now(); time.Now().Before(end); {
			if perSecond > 0 {
				due = due.Add(time.Duration(rand.ExpFloat64() * kubeClients / perSecond * float64(time.Second)))
				time.Sleep(time.Until(due))
			}
			if time.Since(granted) > eventLeaseReuse {
				lease, granted = must(k.client(me).Grant(k.ctx, eventTTL)).ID, time.Now()
			}
			took = append(took, timed(func() { k.step(me, lease) }))
		}
		mu.Lock()
		defer mu.Unlock()
		latencies = append(latencies, took...)
	})
	for began := time.Now(); k.received.Load() != k.expected.Load(); time.Sleep(time.Millisecond) {
		if time.Since(began) > time.Minute {
			abort(fmt.Errorf("watchers received %d of %d events", k.received.Load(), k.expected.Load()))
		}
	}
	return latencies
}

// step does one write. Each client owns the objects whose number it divides.
func (k *controlPlane) step(me int, lease clientv3.LeaseID) {
	if dice := rand.IntN(10); dice < 9 {
		k.write(dice/7, rand.IntN(k.o.size/kubeClients)*kubeClients+me)
		k.expected.Add(kubeWatchers)
		return
	}
	key := fmt.Sprintf("/registry/events/ns-%d/%x", rand.IntN(100), rand.Uint64())
	k.update(k.client(me), key, value(700), 0, clientv3.WithLease(lease))
}

// kubeSplits divides each resource between its namespaces.
func kubeSplits(o *options) string {
	return o.spreadNames(numbered(100, "/registry/events/ns-%d/", "/registry/leases/ns-%d/", "/registry/pods/ns-%d/"))
}

// kube runs a control plane as fast as the store allows.
var kube = workload{spread: kubeSplits, run: func(b *bench) {
	k := b.startControlPlane()
	defer k.stop()
	var latencies []float64
	cpu, written := b.cpu(), must(b.procField("io", "write_bytes"))
	took := timed(func() { latencies = k.run(b.o.duration(15*time.Second), 0) })
	n := float64(len(latencies))
	b.report("write with its events", "µs", 1000*took/n, 0)
	b.report("write with its events, CPU", "µs", (b.cpu()-cpu)/n, 0)
	b.report("p99", "ms", quantile(latencies, 0.99), 0)
	b.report("p99.9", "ms", quantile(latencies, 0.999), 0)
	b.report("written by a node per write", "KiB", (must(b.procField("io", "write_bytes"))-written)/1024/n, 0)
	b.report("peak memory of a node", "MiB", must(b.procField("status", "VmHWM"))/1024, 0)
}}
