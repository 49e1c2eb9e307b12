package batching

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
)

const (
	stuck   = 0 // the destination whose calls outlast the timeout
	callMax = 10 * time.Millisecond
	timeout = 300 * time.Millisecond
)

var errTimeout = errors.New("timed out")

// content records what has happened to a batch.
type content struct {
	to, requests, bytes int
	opened              time.Time
	ctx                 context.Context // nil until it is sent
	ended               bool
}

// model checks a queue from its callbacks.
type model struct {
	t   *testing.T
	cfg Config[int, content]

	mu      sync.Mutex
	rng     *rand.Rand
	pending map[int]int
}

func (m *model) draw(n int) int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.rng.IntN(n)
}

func (m *model) add(c *content, to, bytes int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if c.requests == 0 {
		c.to, c.opened = to, time.Now()
	}
	c.requests++
	c.bytes += bytes
	m.pending[to]++
	if c.ctx != nil || c.to != to || c.requests > m.cfg.BatchRequests || c.requests > 1 && c.bytes > m.cfg.BatchBytes {
		m.t.Errorf("a request for %d joined %+v", to, *c)
	}
}

func (m *model) send(b *Batch[int, content]) {
	ctx := b.Context(context.Background())
	m.mu.Lock()
	b.Data.ctx = ctx
	m.mu.Unlock()
	switch finish := func() { b.Finish(nil) }; {
	case b.To == stuck:
		time.AfterFunc(2*timeout, finish)
	case m.draw(4) == 0:
		finish()
	default:
		time.AfterFunc(time.Duration(m.draw(int(callMax))), finish)
	}
}

func (m *model) ended(c *content, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	want, within := error(nil), 2*callMax // the calls ahead of it, and its own
	if c.to == stuck {
		want, within = errTimeout, timeout*3/2
	}
	if took := time.Since(c.opened); c.ended || took > within || err != want && err != ErrClosed || c.ctx != nil && c.ctx.Err() == nil {
		m.t.Errorf("%+v ended after %v: %v", *c, took, err)
	}
	c.ended = true
	m.pending[c.to] -= c.requests
}

// burst submits concurrent requests, and returns when all goroutines are idle.
func (m *model) burst(q *Queue[int, content]) {
	for range m.draw(4) {
		go func() {
			to, bytes := m.draw(4), m.draw(100)
			if _, err := q.Submit(to, bytes, func(c *content) { m.add(c, to, bytes) }); err == ErrFull && to != stuck {
				m.t.Errorf("destination %d is full", to)
			}
		}()
	}
	synctest.Wait()
	m.mu.Lock()
	defer m.mu.Unlock()
	if n := m.pending[stuck]; n > m.cfg.Capacity {
		m.t.Errorf("%d requests are in progress, with a capacity of %d", n, m.cfg.Capacity)
	}
}

// TestRandomTraffic checks the package's invariants and limits while one of four destinations is stuck.
func TestRandomTraffic(t *testing.T) {
	for seed := range longtest.Seeds(longtest.Pick[uint64](20, 200)) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := &model{t: t, rng: rand.New(rand.NewPCG(seed, 0)), pending: map[int]int{}}
				m.cfg = Config[int, content]{
					Send: m.send, Ended: m.ended, Timeout: timeout, TimeoutErr: errTimeout,
					BatchRequests: 1 + m.draw(20), BatchBytes: 1 + m.draw(1000), Capacity: 64 + m.draw(64), Overlap: Paced(m.draw(4)),
				}
				q := New(m.cfg)
				closeAt := m.draw(2000)
				for i := range 1000 {
					if i == closeAt {
						go q.Close()
					}
					m.burst(q)
					time.Sleep(time.Millisecond)
				}
				time.Sleep(3 * timeout)
				m.mu.Lock()
				defer m.mu.Unlock()
				for to, n := range m.pending {
					if n != 0 {
						t.Errorf("%d requests for %d have not ended", n, to)
					}
				}
			})
		})
	}
}

func count(n *int) { *n++ }

func TestRequestsShareNextCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		group := tasks.New(0)
		q := New(Config[int, int]{Send: Blocking(group, func(ctx context.Context, _ int, _ *int) error {
			<-ctx.Done()
			return nil
		})})
		var last *Batch[int, int]
		for range 100 {
			last, _ = q.Submit(1, 0, count)
		}
		group.Close()
		if err := last.Wait(t.Context()); err != ErrClosed || last.Data != 99 {
			t.Errorf("the second batch had %d requests, and ended with %v", last.Data, err)
		}
	})
}

func TestOnlyIdleDestinationsAreDropped(t *testing.T) {
	q := New(Config[int, int]{Capacity: 1, Send: func(b *Batch[int, int]) {
		if b.To != stuck {
			b.Finish(nil)
		}
	}})
	for to := range 5 * idleKept {
		_, _ = q.Submit(to, 0, count)
	}
	if _, err := q.Submit(stuck, 0, count); err != ErrFull || len(q.destinations) > 2*idleKept {
		t.Errorf("%d destinations are kept; the stuck one returned %v", len(q.destinations), err)
	}
}
