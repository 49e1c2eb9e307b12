package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	busyKey       = "/registry/leases/node"
	cachedPrefix  = "/registry/pods/"
	busyWriteGap  = 5 * time.Millisecond
	cachedReadMs  = 10      // the limit for the median of a cached read
	peakCostRatio = 1 / 0.9 // a tenth fewer writes per second
	peakWriters   = 200
)

// cachedReads measures the consistent reads of an apiserver's cache, beside a client that writes another resource. The
// watch is on a node that has no replica of the written key, if there is one.
var cachedReads = workload{splits: "/registry/leases/,/registry/m,/registry/pods/", run: func(b *bench) {
	node := b.nodeWithout(busyKey)
	cache := b.newCachedResource(b.client(node), cachedPrefix)
	defer cache.stop()
	ctx, cancel := context.WithTimeout(b.ctx, b.o.duration(8*time.Second))
	defer cancel()
	var writer sync.WaitGroup
	writer.Go(func() {
		every(ctx, busyWriteGap, func() { must(b.client(node+1).Put(b.ctx, busyKey, "renewed")) })
	})
	var took []float64
	cpu := b.cpu()
	for clock.Sleep(ctx, b.o.readGap) {
		took = append(took, timed(cache.read))
	}
	writer.Wait()
	b.limit("cached read, median", "ms", median(took), cachedReadMs)
	b.report("cached read, p99", "ms", quantile(took, 0.99), 0)
	b.report("CPU of all nodes", "ms/s", (b.cpu()-cpu)/1000/b.o.duration(8*time.Second).Seconds(), 0)
}}

// cachedLoad measures the peak write rate while many tenants read their caches at a fixed rate.
var cachedLoad = workload{
	spread: func(o *options) string { return o.spread(o.tenants, tenantPrefix) },
	run: func(b *bench) {
		caches := make([]*cachedResource, b.o.tenants)
		parallel(16, len(caches), func(i int) { caches[i] = b.newCachedResource(b.dial(i%len(b.Nodes)), tenantPrefix(i)+"pods/") })
		ctx, cancel := context.WithCancel(b.ctx)
		var readers sync.WaitGroup
		var mu sync.Mutex
		var took []float64
		for _, cache := range caches {
			read := func() {
				ms := timed(cache.read)
				mu.Lock()
				defer mu.Unlock()
				took = append(took, ms)
			}
			readers.Go(func() {
				time.Sleep(rand.N(b.o.readGap))
				every(ctx, b.o.readGap, func() { readers.Go(read) }) // a slow read does not lower the rate
			})
		}
		b.writeAtPeak(b.o.warm)
		cost := result{name: "puts at the peak", unit: "µs", value: b.writeAtPeak(b.o.duration(8 * time.Second))}
		if b.o.old != "" {
			cost.goal = peakCostRatio
		}
		b.results = append(b.results, cost)
		cancel()
		readers.Wait()
		b.report("cached read, median", "ms", median(took), 0)
		b.report("cached read, p99", "ms", quantile(took, 0.99), 0)
		for _, cache := range caches {
			cache.stop()
			_ = cache.client.Close()
		}
	},
}

// writeAtPeak writes unwatched keys of all tenants as fast as possible, and returns the microseconds per put.
func (b *bench) writeAtPeak(d time.Duration) float64 {
	puts := make([]int, peakWriters)
	end := time.Now().Add(d)
	ms := timed(func() {
		parallel(peakWriters, peakWriters, func(w int) {
			for ; time.Now().Before(end); puts[w]++ {
				key := fmt.Sprintf("%sleases/%d", tenantPrefix(rand.IntN(b.o.tenants)), w)
				must(b.client(w).Put(b.ctx, key, value(200)))
			}
		})
	})
	total := 0
	for _, n := range puts {
		total += n
	}
	return 1000 * ms / float64(total)
}

// every calls f at a fixed interval until ctx ends.
func every(ctx context.Context, interval time.Duration, f func()) {
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
			f()
		case <-ctx.Done():
			return
		}
	}
}

// cachedResource is an apiserver's cache of a resource that does not change. All its reads share one limit on progress
// requests, as in kube-apiserver.
type cachedResource struct {
	ctx    context.Context
	stop   context.CancelFunc
	client *clientv3.Client
	prefix string

	mu        sync.Mutex
	revision  int64
	advanced  chan struct{} // closed and replaced when revision changes
	requested time.Time     // of the last progress request
}

func (b *bench) newCachedResource(cl *clientv3.Client, prefix string) *cachedResource {
	c := &cachedResource{client: cl, prefix: prefix, advanced: make(chan struct{})}
	c.ctx, c.stop = context.WithCancel(b.ctx)
	events := cl.Watch(c.ctx, prefix, clientv3.WithPrefix(), clientv3.WithProgressNotify(), clientv3.WithCreatedNotify())
	next(events)
	go func() {
		for resp := range events {
			if resp.IsProgressNotify() {
				c.advance(resp.Header.Revision)
			}
		}
		if c.ctx.Err() == nil {
			abort(fmt.Errorf("the watch of %s has ended", prefix))
		}
	}()
	return c
}

func (c *cachedResource) advance(revision int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.revision = revision
	close(c.advanced)
	c.advanced = make(chan struct{})
}

// read gets the store's revision, and waits until the cache has reached it.
func (c *cachedResource) read() {
	current := must(c.client.Get(c.ctx, c.prefix)).Header.Revision
	for {
		c.mu.Lock()
		fresh := c.revision >= current
		advanced := c.advanced
		untilRequest := progressInterval - time.Since(c.requested)
		if !fresh && untilRequest <= 0 {
			c.requested = time.Now()
		}
		c.mu.Unlock()
		switch {
		case fresh:
			return
		case untilRequest <= 0:
			check(c.client.RequestProgress(c.ctx))
		default:
			select {
			case <-advanced:
			case <-time.After(untilRequest):
			}
		}
	}
}
