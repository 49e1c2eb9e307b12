package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// In the floods mode, one tenant's -clients callers repeat one kind of request as fast as they can. The other tenants must
// see no error, and at most floodSlowdownMax times their normal p99.
const (
	floodSlowdownMax = 3
	floodPause       = 100 * time.Millisecond // between the requests of another tenant
	floodResources   = 5
	// What the flood keeps open is bounded for the sake of this process, above one node's share at the chart's limit.
	floodConnsMax, floodWatchersMax = 10_000, 400_000
)

// flooder is the tenant after the well-behaved ones.
type flooder struct {
	*bench
	name, prefix string
	conns        []*clientv3.Client // one for each node
	opened       atomic.Int64       // connections or watchers, in this flood
	closing      sync.WaitGroup
}

func (f *flooder) key(i int) string       { return fmt.Sprintf("%s%08d", f.prefix, i) }
func (f *flooder) conn() *clientv3.Client { return f.conns[rand.IntN(len(f.conns))] }

// floodKinds send one request each. What they open stays open until ctx ends.
var floodKinds = []struct {
	name string
	send func(ctx context.Context, f *flooder) error
}{
	{"lists", func(ctx context.Context, f *flooder) error {
		at := rand.IntN(f.o.size)
		return failure(f.conn().Get(ctx, f.key(at), clientv3.WithRange(f.key(at+2000))))
	}},
	{"writes", func(ctx context.Context, f *flooder) error {
		return failure(f.conn().Put(ctx, f.key(rand.IntN(f.o.size)), value(1<<10)))
	}},
	{"watches", func(ctx context.Context, f *flooder) error {
		if f.opened.Add(1) > floodWatchersMax {
			<-ctx.Done()
		}
		return createWatch(ctx, f.conns[0], f.key(rand.IntN(f.o.size)))
	}},
	{"connections", func(ctx context.Context, f *flooder) error {
		if f.opened.Add(1) > floodConnsMax {
			<-ctx.Done()
		}
		cl, err := f.login(ctx, f.name, 0, 1)
		if err == nil {
			f.closing.Go(func() { <-ctx.Done(); _ = cl.Close() })
		}
		return err
	}},
	{"logins", func(ctx context.Context, f *flooder) error {
		return failure(f.conn().Authenticate(ctx, f.name, "wrong")) // a right one would be remembered
	}},
}

func floods(o *options) (figures []*figure, err error) {
	names := []string{"deletion"}
	for _, k := range floodKinds {
		names = append(names, k.name)
	}
	if err := o.checkOnly(names...); err != nil {
		return nil, err
	}
	groups, err := o.prepareQuotas()
	if err != nil {
		return nil, err
	}
	for range o.rounds {
		round := o.floodsOn("pontoon", groups)
		if !o.skipEtcd {
			for i, base := range o.floodsOn(o.baseline(), groups) {
				round[i].B = base.A
			}
		}
		figures = mergeRound(figures, round)
	}
	return figures, nil
}

// floodsOn runs the floods on a new cluster. Side B of each latency is the normal one.
func (o *options) floodsOn(store string, groups cgroups) (figures []*figure) {
	must(o.program(store))
	defer limitThreads(o.quota)()
	flags := chartMemory
	if store == "etcd" {
		flags = nil
	} else if o.profile != "" {
		flags = append([]string{"--enable-pprof"}, flags...)
	}
	// The flooder shares its first range with the last of the other tenants.
	c := must(o.start(store, store, o.members(store), o.spread(o.tenants, tenantPrefix), flags...))
	defer c.Stop()
	b := &bench{cluster: c, o: o, store: store, ctx: context.Background()}
	t := &throttled{bench: b, name: store, groups: groups, quota: o.quota}
	release := sync.OnceFunc(t.releaseGroups)
	beforeAbort.Store(&release)
	defer release()

	f := &flooder{bench: b, name: tenantName(o.tenants), prefix: tenantPrefix(o.tenants)}
	b.fill(o.size, func(i int) clientv3.Op { return clientv3.OpPut(f.key(i), value(o.value)) })
	if store != "etcd" && o.limits != "" {
		c.command(append([]string{"quota", "set", f.prefix, "--yes"}, strings.Fields(o.limits)...)...)
	}
	b.addTenants(o.tenants + 1)
	for i := range c.Nodes {
		f.conns = append(f.conns, must(b.login(b.ctx, f.name, i, 1)))
		defer f.conns[i].Close()
	}
	others := b.startTenants(0, o.tenants, floodResources)
	defer others.stop()
	t.throttle()
	length := o.duration(30 * time.Second)
	o.time = length // for the profiles
	measure := func(name string, during func()) {
		defer t.profile(name, &phase{callers: o.clients})()
		p99 := &figure{Name: name + ": p99 of the others", Unit: "ms", Less: true}
		used, _ := t.observe(func() { p99.A = []float64{others.measure(floodPause, during)} })
		figures = append(figures, p99, others.judge(name))
		p99.B = []float64{figures[0].A[0]}
		slowdown := p99.A[0] / p99.B[0]
		if t.logf("%s: p99 is %.1f ms; %v", name, p99.A[0], used); slowdown > floodSlowdownMax {
			p99.Invalid = fmt.Sprintf("%.1f times the normal p99, and the goal is %d", slowdown, floodSlowdownMax)
		}
	}
	others.measure(floodPause, func() { time.Sleep(length / 2) }) // warm-up
	measure("normal", func() { time.Sleep(length) })
	for _, k := range floodKinds {
		if o.selected(k.name) {
			measure(k.name, func() { t.logf("%s: %s", k.name, f.flood(k.send, length)) })
		}
	}
	if o.selected("deletion") {
		measure("deletion", func() { f.remove(length) })
	}
	return figures
}

func (f *flooder) flood(send func(context.Context, *flooder) error, length time.Duration) (summary string) {
	ctx, cancel := context.WithCancel(f.ctx) // a deadline would reach the nodes
	time.AfterFunc(length, cancel)
	var served, failed atomic.Int64
	f.opened.Store(0)
	parallel(f.o.clients, f.o.clients, func(int) {
		for ctx.Err() == nil {
			if send(ctx, f) == nil {
				served.Add(1)
			} else if ctx.Err() == nil {
				failed.Add(1)
			}
		}
	})
	f.closing.Wait()
	return fmt.Sprintf("%d requests of the flood succeeded, and %d failed", served.Load(), failed.Load())
}

// remove deletes the tenant, and then waits for the work that continues in the background.
func (f *flooder) remove(wait time.Duration) {
	root := f.client(0)
	must(root.UserDelete(f.ctx, f.name))
	must(root.RoleDelete(f.ctx, f.name))
	f.until("the keys are deleted", func() bool { return failure(root.Delete(f.ctx, f.prefix, clientv3.WithPrefix())) == nil })
	time.Sleep(wait)
}
