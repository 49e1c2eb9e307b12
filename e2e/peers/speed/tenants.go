package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
)

const (
	// An apiserver has a client with a watch for each resource, and one more. Each connects to every listed node.
	apiserverResources = 60
	listedNodes        = 2

	chartMemoryMiB = 1536
	tenantPassword = "secret"
	tenantTimeout  = 10 * time.Second
)

var chartMemory = []string{"--memory-limit", fmt.Sprint(chartMemoryMiB, "MiB")}

func tenantName(i int) string   { return fmt.Sprintf("t%04d", i) }
func tenantPrefix(i int) string { return "/" + tenantName(i) + "/" }

var manyTenants = workload{
	spread: func(o *options) string { return o.spread(o.tenants, tenantPrefix) },
	flags:  append([]string{"--bcrypt-cost", "4"}, chartMemory...),
	run: func(b *bench) {
		b.addTenants(b.o.tenants)
		var children []*apiservers
		for first := 0; first < b.o.tenants; first += apiserversPerProcess {
			child := b.startApiservers(first, min(apiserversPerProcess, b.o.tenants-first))
			defer child.stop()
			children = append(children, child)
		}
		results, p99 := make([]apiserversResult, len(children)), 0.0
		parallel(len(children), len(children), func(i int) { children[i].call(b.o.duration(30*time.Second), &results[i]) })
		for _, r := range results {
			b.limits, p99 = append(b.limits, r.Errors), max(p99, r.P99)
		}
		b.report("highest p99 of a client process", "ms", p99, 0)
		peak, sockets := 0.0, 0
		for _, n := range b.Nodes {
			peak = max(peak, must(procField(n, "status", "VmHWM"))/1024)
			sockets += len(must(os.ReadDir(fmt.Sprintf("/proc/%d/fd", n.PID()))))
		}
		b.report("open files per node", "", float64(sockets/len(b.Nodes)), 0)
		b.limit("peak memory of a node", "MiB", peak, chartMemoryMiB)
	},
}

// addTenants adds a user, a role and a prefix for each of n tenants, and enables auth. The cluster's clients become root.
func (b *bench) addTenants(n int) {
	cl := b.client(0)
	add := func(name string) {
		must(cl.UserAdd(b.ctx, name, tenantPassword))
		must(cl.RoleAdd(b.ctx, name))
		must(cl.UserGrantRole(b.ctx, name, name))
	}
	add("root")
	parallel(4, n, func(i int) {
		add(tenantName(i))
		must(cl.RoleGrantPermission(b.ctx, tenantName(i), tenantPrefix(i), clientv3.GetPrefixRangeEnd(tenantPrefix(i)),
			clientv3.PermissionType(clientv3.PermReadWrite)))
	})
	must(cl.AuthEnable(b.ctx))
	for i, old := range b.clients {
		_ = old.Close()
		b.clients[i] = must(b.login(b.ctx, "root", i, 1))
	}
}

// login returns a client of consecutive nodes. Its buffers are small, because there are thousands.
func (b *bench) login(ctx context.Context, user string, first, nodes int) (*clientv3.Client, error) {
	cfg := clientv3.Config{
		Context: ctx, Username: user, Password: tenantPassword, DialTimeout: tenantTimeout, Logger: zap.NewNop(),
		DialOptions: []grpc.DialOption{grpc.WithReadBufferSize(2 << 10), grpc.WithWriteBufferSize(2 << 10)},
	}
	for i := range nodes {
		cfg.Endpoints = append(cfg.Endpoints, b.Nodes[(first+i)%len(b.Nodes)].Client)
	}
	return clientv3.New(cfg)
}

// tenant holds what an apiserver does, and a lease that it keeps alive.
type tenant struct {
	client    *clientv3.Client
	lease     clientv3.LeaseID
	resources []resource
}

type resource struct {
	client *clientv3.Client
	key    string
	events clientv3.WatchChan
}

// neighbors are the well-behaved tenants of a cluster.
type neighbors struct {
	*bench
	all []tenant

	mu       sync.Mutex
	failures []error // guarded by mu
}

func (b *bench) startTenants(first, count, resources int) *neighbors {
	ts := &neighbors{bench: b, all: make([]tenant, count)}
	parallel(32, len(ts.all), func(k int) {
		t, i := &ts.all[k], first+k
		t.client = must(b.login(b.ctx, tenantName(i), i, listedNodes))
		t.lease = must(t.client.Grant(b.ctx, 15)).ID
		must(t.client.KeepAlive(b.ctx, t.lease))
		for r := range resources {
			cl, prefix := must(b.login(b.ctx, tenantName(i), i, listedNodes)), fmt.Sprintf("%sr%02d/", tenantPrefix(i), r)
			listed := must(cl.Get(b.ctx, prefix, clientv3.WithPrefix())).Header.Revision
			var events clientv3.WatchChan
			b.until("a watch is created", func() bool {
				events = clientv3.NewWatcher(cl).Watch(clientv3.WithRequireLeader(cl.Ctx()), prefix, clientv3.WithPrefix(),
					clientv3.WithRev(listed+1), clientv3.WithPrevKV(), clientv3.WithProgressNotify(), clientv3.WithCreatedNotify())
				if b.store != "etcd" {
					return next(events).Created
				}
				resp, ok := <-events // a member may not know the token yet that another has just issued
				return ok && resp.Err() == nil
			})
			t.resources = append(t.resources, resource{cl, prefix + "object", events})
		}
	})
	return ts
}

func (ts *neighbors) stop() {
	for _, t := range ts.all {
		_ = t.client.Close()
		for _, r := range t.resources {
			_ = r.client.Close()
		}
	}
}

// exercise writes an object with the tenant's lease, reads it, and waits for its event. So it fails if the lease or the watch
// was lost.
func (ts *neighbors) exercise(t *tenant, r resource) {
	ctx, cancel := context.WithTimeout(ts.ctx, tenantTimeout)
	defer cancel()
	put, err := r.client.Put(ctx, r.key, value(500), clientv3.WithLease(t.lease))
	if err == nil {
		_, err = r.client.Get(ctx, r.key)
	}
	for seen := int64(0); err == nil && seen < put.Header.Revision; {
		select {
		case resp, ok := <-r.events:
			if err = resp.Err(); !ok {
				err = errors.New("the watch has ended")
			}
			for _, e := range resp.Events {
				seen = e.Kv.ModRevision
			}
		case <-ctx.Done():
			err = errors.New("the event did not arrive")
		}
	}
	if err != nil {
		ts.mu.Lock()
		defer ts.mu.Unlock()
		ts.failures = append(ts.failures, fmt.Errorf("%s: %w", r.key, err))
	}
}

// measure returns the p99 of exercise in milliseconds while during runs. Each tenant pauses that long on average.
func (ts *neighbors) measure(pause time.Duration, during func()) float64 {
	ctx, cancel := context.WithCancel(ts.ctx)
	var wg sync.WaitGroup
	var all []float64
	for i := range ts.all {
		wg.Go(func() {
			for t, more := &ts.all[i], true; more; more = ctx.Err() == nil {
				time.Sleep(rand.N(2 * pause))
				took := timed(func() { ts.exercise(t, t.resources[rand.IntN(len(t.resources))]) })
				ts.mu.Lock()
				for ; took > 0; took -= 1000 * pause.Seconds() { // a stall also counts for the requests that it has prevented
					all = append(all, took)
				}
				ts.mu.Unlock()
			}
		})
	}
	during()
	cancel()
	wg.Wait()
	return quantile(all, 0.99)
}

// judge exercises every watch, and then reports the failures since the last call. Any of them fails the run.
func (ts *neighbors) judge(phase string) *figure {
	parallel(16, len(ts.all), func(i int) {
		for _, r := range ts.all[i].resources {
			ts.exercise(&ts.all[i], r)
		}
	})
	f := &figure{Name: phase + ": errors", Less: true, A: []float64{float64(len(ts.failures))}, B: []float64{0}}
	if len(ts.failures) > 0 {
		f.Invalid = ts.failures[0].Error()
	}
	ts.limits, ts.failures = append(ts.limits, f), nil
	return f
}
