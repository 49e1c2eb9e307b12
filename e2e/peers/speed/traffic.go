package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	loadPrefix = "/load/"
	loadSpan   = 1_000_000 // key names, which the ranges divide evenly
)

var loadValue = strings.Repeat("x", valueBytes)

func loadKey(i int) string { return fmt.Sprintf("%s%010d", loadPrefix, i) }

// spreadKey returns the i-th of n keys that lie evenly across all ranges.
func spreadKey(i, n int) string { return loadKey(i * loadSpan / n) }

// distribution is a way to draw one of n keys.
type distribution struct {
	skewed bool // some keys are far more popular than others
	picker func(r *rand.Rand, n int) func() int
}

// With this exponent, the most popular of a million keys gets an eighth of the requests.
const zipfExponent = 1.1

var distributions = map[string]distribution{
	"uniform": {false, func(r *rand.Rand, n int) func() int {
		return func() int { return r.IntN(n) }
	}},
	"zipf": {true, func(r *rand.Rand, n int) func() int {
		const prime = 2654435761 // scatters the popular keys across the ranges
		z := rand.NewZipf(r, zipfExponent, 1, uint64(n-1))
		return func() int { return int(z.Uint64() * prime % uint64(n)) }
	}},
	"hotspot": {true, func(r *rand.Rand, n int) func() int {
		z := rand.NewZipf(r, zipfExponent, 1, uint64(n-1))
		return func() int { return int(z.Uint64()) }
	}},
}

// caller is a client with one request in flight.
type caller struct {
	*clientv3.Client
	ctx context.Context
	key func() string // draws a key
}

// phase is one kind of request, which all callers send until the next phase begins.
type phase struct {
	request   func(*caller) error
	keys      int     // how many keys are in use
	perSecond float64 // of all callers; 0: as fast as they are answered

	done, failed atomic.Int64
	lastError    atomic.Pointer[error]
	callers      atomic.Int64 // those that have completed a request
}

// rate waits for a while, and returns the requests per second in that time. It ends the run if any has failed.
func (p *phase) rate(span time.Duration) float64 {
	before := p.done.Load()
	time.Sleep(span)
	if err := p.lastError.Load(); err != nil {
		abort(*err)
	}
	return float64(p.done.Load()-before) / span.Seconds()
}

// traffic is a set of callers. They change phases one by one, each between two requests, so that the store
// neither runs dry nor gets a burst.
type traffic struct {
	callers int
	current atomic.Pointer[phase]
	stop    func()
}

func startTraffic(conns []*clientv3.Client, callers int, d distribution, first *phase) *traffic {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	t := &traffic{callers: callers, stop: func() { cancel(); wg.Wait() }}
	t.current.Store(first)
	for i := range callers {
		wg.Go(func() {
			// A context of its own, because thousands of requests would contend for a shared one.
			own, cancel := context.WithCancel(ctx)
			defer cancel()
			random := rand.New(rand.NewPCG(rand.Uint64(), rand.Uint64()))
			for own.Err() == nil {
				p := t.current.Load()
				pick := d.picker(random, p.keys)
				t.send(p, &caller{conns[i%len(conns)], own, func() string { return spreadKey(pick(), p.keys) }})
			}
		})
	}
	return t
}

// send sends the requests of one caller for as long as a phase lasts.
func (t *traffic) send(p *phase, c *caller) {
	for due, first := time.Now(), true; t.current.Load() == p && c.ctx.Err() == nil; first = false {
		if p.perSecond > 0 {
			due = due.Add(time.Duration(rand.ExpFloat64() * float64(t.callers) / p.perSecond * float64(time.Second)))
			if !clock.Sleep(c.ctx, max(0, time.Until(due))) {
				return
			}
		}
		if err := p.request(c); err == nil {
			p.done.Add(1)
		} else if c.ctx.Err() == nil {
			p.failed.Add(1)
			p.lastError.Store(&err)
			clock.Sleep(c.ctx, 10*time.Millisecond)
		}
		if first {
			p.callers.Add(1)
		}
	}
}

// warmMax bounds the wait for callers to reach a phase.
const warmMax = 10 * time.Second

// begin changes to a phase, unless it is the current one. It returns after a warm-up, which lasts at least until
// nine in ten callers have completed a request of that phase.
func (t *traffic) begin(p *phase, warm time.Duration) {
	began := time.Now()
	if t.current.Swap(p) != p || p.callers.Load() < int64(t.callers*9/10) {
		await(warmMax, func() bool { return p.callers.Load() >= int64(t.callers*9/10) })
		time.Sleep(warm - time.Since(began))
	}
}

// await polls a condition, and reports whether it held within a timeout.
func await(timeout time.Duration, holds func() bool) bool {
	for end := time.Now().Add(timeout); !holds(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			return false
		}
	}
	return true
}

// preload runs a request n times with many callers. A new cluster may fail some while it elects its leaders.
func (b *bench) preload(n int, key func(i int) string, request func(*caller) error) {
	const callers, attempts = 400, 5
	parallel(callers, n, func(i int) {
		c := &caller{b.client(i), b.ctx, func() string { return key(i) }}
		err := request(c)
		for attempt := 1; err != nil && attempt < attempts; attempt++ {
			err = request(c)
		}
		check(err)
	})
}

func putRequest(c *caller) error {
	_, err := c.Put(c.ctx, c.key(), loadValue)
	return err
}

func getRequest(c *caller) error {
	_, err := c.Get(c.ctx, c.key())
	return err
}

func txnRequest(c *caller) error {
	a, b := c.key(), c.key()
	for a == b {
		b = c.key()
	}
	resp, err := c.Txn(c.ctx).If(clientv3.Compare(clientv3.Version(a), "<", 1<<30)).
		Then(clientv3.OpPut(a, loadValue), clientv3.OpPut(b, loadValue)).Commit()
	if err == nil && !resp.Succeeded {
		return fmt.Errorf("a compare of %s failed that always holds", a)
	}
	return err
}

func leaseRequest(c *caller) error {
	const ttl = 600 // no lease expires during a run
	lease, err := c.Grant(c.ctx, ttl)
	if err == nil {
		_, err = c.Put(c.ctx, c.key(), loadValue, clientv3.WithLease(lease.ID))
	}
	return err
}

// risingPuts returns a request that puts keys in ascending order, after all others.
func risingPuts() func(*caller) error {
	var last atomic.Int64
	return func(c *caller) error {
		_, err := c.Put(c.ctx, loadKey(loadSpan+int(last.Add(1))), loadValue)
		return err
	}
}
