package disks

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// op sends one request.
type op func(context.Context) error

// kv returns the service of a random node among the initial ones.
func (c *cluster) kv() pb.KVServer {
	for {
		if i := 1 + rand.IntN(c.nodes); i != c.shunned {
			return c.Node(i).KV()
		}
	}
}

func (c *cluster) get(k func() []byte) op {
	return func(ctx context.Context) error { return errOf(c.kv().Range(ctx, &pb.RangeRequest{Key: k()})) }
}

func (c *cluster) put(k func() []byte) op {
	return func(ctx context.Context) error {
		return errOf(c.kv().Put(ctx, &pb.PutRequest{Key: k(), Value: value()}))
	}
}

// txn puts n distinct keys. k gets the same random range for each.
func (c *cluster) txn(n int, k func(r int) []byte) op {
	return func(ctx context.Context) error {
		req, r, seen := &pb.TxnRequest{}, rand.IntN(c.ranges), map[string]bool{}
		for len(seen) < n {
			if k := k(r); !seen[string(k)] {
				seen[string(k)] = true
				put := &pb.PutRequest{Key: k, Value: value()}
				req.Success = append(req.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
			}
		}
		return errOf(c.kv().Txn(ctx, req))
	}
}

// page lists keys through the node at.
func (c *cluster) page(at int, from, to []byte, limit, rev int64) op {
	return func(ctx context.Context) error {
		return errOf(c.Node(at).KV().Range(ctx, &pb.RangeRequest{Key: from, RangeEnd: to, Limit: limit, Revision: rev}))
	}
}

func (c *cluster) revision() int64 {
	resp, err := c.kv().Range(c.t.Context(), &pb.RangeRequest{Key: hotKey})
	must(c.t, err)
	return resp.Header.Revision
}

func (c *cluster) compact() {
	must(c.t, errOf(c.kv().Compact(c.t.Context(), &pb.CompactionRequest{Revision: c.revision()})))
}

// latencies are the results of a load, including its failed requests. Read them once it has stopped.
type latencies struct {
	mu           sync.Mutex
	began, ended time.Time
	took         []time.Duration
	failed       int
	err          error // the last one
}

func (l *latencies) do(o op) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	began := time.Now()
	err := o(ctx)
	l.add(time.Since(began), err)
}

func (l *latencies) add(d time.Duration, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.took, l.ended = append(l.took, d), time.Now(); err != nil {
		l.failed, l.err = l.failed+1, err
	}
}

func (l *latencies) count() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.took)
}

// rate returns the successful requests per second.
func (l *latencies) rate() float64 {
	return float64(l.count()-l.failed) / l.ended.Sub(l.began).Seconds()
}

func (l *latencies) p99() time.Duration { return l.percentile(99) }

// percentile is an hour if nothing was measured, which meets no target.
func (l *latencies) percentile(p int) time.Duration {
	if len(l.took) == 0 {
		return time.Hour
	}
	return slices.Sorted(slices.Values(l.took))[(len(l.took)-1)*p/100].Round(10 * time.Microsecond)
}

func (l *latencies) String() string {
	s := fmt.Sprintf("%.0f/s, p50 %v, p99 %v, max %v", l.rate(), l.percentile(50), l.p99(), l.percentile(100))
	if l.failed > 0 {
		s += fmt.Sprintf(", %d of %d failed (%.100v)", l.failed, l.count(), l.err)
	}
	return s
}

// succeed ends the test if a request of a load has failed.
func (c *cluster) succeed(l *latencies) *latencies {
	c.t.Helper()
	must(c.t, l.err)
	return l
}

// closed runs clients in a closed loop for the duration d, and then for count more requests.
func (c *cluster) closed(clients int, d time.Duration, count int, o op) *latencies {
	l := &latencies{began: time.Now()}
	var wg sync.WaitGroup
	var n atomic.Int64
	for range clients {
		wg.Go(func() {
			for time.Since(l.began) < d || n.Add(1) <= int64(count) {
				l.do(o)
			}
		})
	}
	wg.Wait()
	return l
}

// offer starts rate requests per second at random times. stop waits for those in flight.
func (c *cluster) offer(rate float64, o op) (stop func() *latencies) {
	l := &latencies{began: time.Now()}
	ctx, cancel := context.WithCancel(c.t.Context())
	var wg sync.WaitGroup
	wg.Go(func() {
		for clock.Sleep(ctx, time.Duration(rand.ExpFloat64()*float64(time.Second)/rate)) {
			wg.Go(func() { l.do(o) })
		}
	})
	return func() *latencies { cancel(); wg.Wait(); return l }
}

// watch calls f for the events of the whole prefix, as the node at sends them.
func (c *cluster) watch(at int, f func(*clientv3.Event), opts ...clientv3.OpOption) (stop func()) {
	client := c.Client(at, nil)
	responses := client.Watch(c.t.Context(), string(prefix), append(opts, clientv3.WithPrefix())...)
	var wg sync.WaitGroup
	wg.Go(func() {
		for resp := range responses {
			for _, ev := range resp.Events {
				f(ev)
			}
		}
	})
	stop = sync.OnceFunc(func() { _ = client.Close(); wg.Wait() })
	c.t.Cleanup(stop)
	return stop
}

// bystanders are the latencies of clients that need no disk read.
type bystanders struct {
	puts, gets *latencies // of hotKey
	events     *latencies // from the start of such a put to its event on a watch of the whole prefix
	pages      *latencies // of the first key of the prefix
}

func (b bystanders) String() string {
	return fmt.Sprintf("\n  puts: %v\n  gets: %v\n  events: %v\n  pages: %v", b.puts, b.gets, b.events, b.pages)
}

// bystanders starts those clients. The watch and the pages use the node at.
func (c *cluster) bystanders(at int, opts ...clientv3.OpOption) (stop func() bystanders) {
	events := &latencies{began: time.Now()}
	unwatch := c.watch(at, func(ev *clientv3.Event) {
		var sent time.Time
		if bytes.Equal(ev.Kv.Key, hotKey) && sent.UnmarshalBinary(ev.Kv.Value) == nil {
			events.add(time.Since(sent), nil)
		}
	}, opts...)
	time.Sleep(200 * time.Millisecond)
	puts := c.offer(50, func(ctx context.Context) error {
		now, _ := time.Now().MarshalBinary()
		return errOf(c.kv().Put(ctx, &pb.PutRequest{Key: hotKey, Value: now}))
	})
	gets, pages := c.offer(50, c.get(always(hotKey))), c.offer(10, c.page(at, prefix, prefixEnd, 1, 0))
	return func() bystanders {
		defer unwatch()
		b := bystanders{puts: puts(), gets: gets(), pages: pages(), events: events}
		c.awaitEvents(events.count, b.puts.count()-b.puts.failed)
		return b
	}
}

// awaitEvents waits until a watcher has seen a number of events.
func (c *cluster) awaitEvents(seen func() int, want int) {
	c.Eventually(2*time.Minute, "the watcher gets all events", func() error {
		if n := seen(); n < want {
			return fmt.Errorf("it has %d of %d", n, want)
		}
		return nil
	})
}
