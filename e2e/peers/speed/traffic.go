package main

import (
	"context"
	"fmt"
	"math"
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

// scatteredKey returns the i-th key of a permutation of all keys. Any run of them lies evenly across all ranges.
func scatteredKey(i int) string {
	const prime = 2654435761
	return loadKey(int(int64(i) * prime % loadSpan))
}

// distribution is a way to draw keys.
type distribution struct {
	skewed bool // a key's probability is proportional to 1/rank
	key    func(rank int) string
}

var distributions = map[string]distribution{
	"uniform": {false, scatteredKey},
	"zipf":    {true, scatteredKey},
	"hotspot": {true, loadKey},
}

// rank draws a number from 0 to n-1.
func (d distribution) rank(n int) int {
	if d.skewed {
		return min(n, int(math.Pow(float64(n+1), rand.Float64()))) - 1
	}
	return rand.IntN(n)
}

// among returns a function that draws one of the first n keys.
func (d distribution) among(n int) func() string {
	return func() string { return d.key(d.rank(n)) }
}

// caller is a client with one request in flight.
type caller struct {
	*clientv3.Client
	ctx context.Context
	key func() string // draws a key
}

func putRequest(c *caller) error { return failure(c.Put(c.ctx, c.key(), loadValue)) }

// phase is one kind of request, which a number of callers send until the next phase begins.
type phase struct {
	request   func(*caller) error
	key       func() string
	callers   int
	conns     []*clientv3.Client
	perSecond float64 // of all callers; 0: as fast as they are answered

	over         chan struct{} // closed when the next phase begins
	done, failed atomic.Int64
	lastError    atomic.Pointer[error]
	active       atomic.Int64 // callers that are in this phase
	warm         atomic.Int64 // callers that have completed a request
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
	ctx     context.Context
	cancel  context.CancelFunc
	wg      sync.WaitGroup
	started int // goroutines; those that a phase does not need wait for the next
	current atomic.Pointer[phase]
}

func newTraffic() *traffic {
	t := &traffic{}
	t.ctx, t.cancel = context.WithCancel(context.Background())
	t.current.Store(&phase{over: make(chan struct{})})
	return t
}

func (t *traffic) stop() {
	t.cancel()
	t.wg.Wait()
}

// change starts a new phase, and returns the previous one.
func (t *traffic) change(p *phase) *phase {
	p.over = make(chan struct{})
	previous := t.current.Swap(p)
	close(previous.over)
	for ; t.started < p.callers; t.started++ {
		i := t.started
		t.wg.Go(func() { t.runCaller(i) })
	}
	return previous
}

// warmMax bounds the wait for callers to reach a phase.
const warmMax = 15 * time.Second

// begin is change with a warm-up. That lasts at least until the requests of the previous phase have ended, and nine in
// ten callers have completed one of the new phase.
func (t *traffic) begin(p *phase, warm time.Duration) {
	began, previous := time.Now(), t.change(p)
	await(warmMax, func() bool { return previous.active.Load() == 0 && p.warm.Load() >= int64(p.callers*9/10) })
	time.Sleep(warm - time.Since(began))
}

func (t *traffic) runCaller(i int) {
	// A context of its own, because thousands of requests would contend for a shared one.
	ctx, cancel := context.WithCancel(t.ctx)
	defer cancel()
	for ctx.Err() == nil {
		p := t.current.Load()
		if i < p.callers {
			t.send(p, &caller{p.conns[i%len(p.conns)], ctx, p.key})
		}
		select {
		case <-p.over:
		case <-ctx.Done():
		}
	}
}

// send sends the requests of one caller for as long as a phase lasts.
func (t *traffic) send(p *phase, c *caller) {
	p.active.Add(1)
	defer p.active.Add(-1)
	for due, first := time.Now(), true; t.current.Load() == p && c.ctx.Err() == nil; first = false {
		if p.perSecond > 0 {
			due = due.Add(time.Duration(rand.ExpFloat64() * float64(p.callers) / p.perSecond * float64(time.Second)))
			if !clock.Sleep(c.ctx, max(0, time.Until(due))) {
				return
			}
		}
		if err := p.request(c); err == nil {
			p.done.Add(1)
		} else if c.ctx.Err() == nil {
			p.lastError.Store(&err)
			p.failed.Add(1)
			clock.Sleep(c.ctx, 10*time.Millisecond)
		}
		if first {
			p.warm.Add(1)
		}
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
