package main

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// capacityClients get and put random keys while a store is operated. They use all nodes but the last, which fails.
type capacityClients struct {
	run    *capacityRun
	loaded int // the number of keys that exist
}

// latencies has the milliseconds that requests took, including any retries.
type latencies struct {
	mu         sync.Mutex
	gets, puts []float64
	failures   int
}

// The load saturates the CPUs, which it shares with the callers. It also lasts long enough for one caller's samples.
const stepCallers, loadCallers = 8, 1

// during has each caller send up to 25 gets and 25 puts per second until operate returns.
func (c *capacityClients) during(callers int, observed *latencies, operate func()) {
	const pause = 40 * time.Millisecond
	var wg sync.WaitGroup
	var stopped atomic.Bool
	for caller := range callers {
		wg.Go(func() {
			client := c.run.client(caller % (c.run.o.nodes - 1))
			for ; !stopped.Load(); time.Sleep(pause) {
				c.send(client, clientv3.OpGet(c.anyKey()), observed)
				c.send(client, clientv3.OpPut(c.anyKey(), textValue(caller, c.run.o.value)), observed)
			}
		})
	}
	operate()
	stopped.Store(true)
	wg.Wait()
}

func (c *capacityClients) anyKey() string {
	if c.loaded == 0 {
		return heldKey
	}
	return c.run.key(rand.IntN(c.loaded))
}

func (c *capacityClients) send(client *clientv3.Client, op clientv3.Op, observed *latencies) {
	var failures int
	took := timed(func() {
		failures = c.run.retry("serve a client", func(ctx context.Context) error { return failure(client.Do(ctx, op)) })
	})
	observed.mu.Lock()
	defer observed.mu.Unlock()
	observed.failures += failures
	if op.IsPut() {
		observed.puts = append(observed.puts, took)
	} else {
		observed.gets = append(observed.gets, took)
	}
}

func (c *capacityClients) show(step string, observed *latencies) {
	r := c.run
	if len(observed.gets) == 0 { // the step ended before the first request
		return
	}
	r.show(r.name(step+": p99 of gets"), "ms", quantile(observed.gets, 0.99))
	r.show(r.name(step+": p99 of puts"), "ms", quantile(observed.puts, 0.99))
	r.show(r.name(step+": longest request"), "ms", slices.Max(slices.Concat(observed.gets, observed.puts)))
	r.show(r.name(step+": failed attempts"), "", float64(observed.failures))
}
