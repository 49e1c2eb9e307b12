package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// scaleWorld is a cluster with spread leaders and two ranges per node, which counts its calls.
type scaleWorld struct {
	*Cluster
	feedCalls, feedBytes, exchanges atomic.Int64
	saturated                       atomic.Bool
	metrics                         []*prometheus.Registry
	keys                            []string // one in each range
}

type scaleCounter struct {
	node.PeerTransport
	w *scaleWorld
}

func (c scaleCounter) Go(ctx context.Context, to ids.NodeID, m transport.Method, payload []byte, done func([]byte, error)) {
	switch m {
	case transport.MethodExchange:
		c.w.exchanges.Add(1)
	case transport.MethodFeed:
		c.w.feedCalls.Add(1)
		inner := done
		done = func(b []byte, err error) { c.w.feedBytes.Add(int64(len(b))); inner(b, err) }
	}
	c.PeerTransport.Go(ctx, to, m, payload, done)
}

func newScaleWorld(t *testing.T, nodes int) *scaleWorld {
	w := &scaleWorld{}
	var splits [][]byte
	for i := range 2 * nodes {
		if w.keys = append(w.keys, fmt.Sprintf("/scale/%03d", i)); i > 0 {
			splits = append(splits, []byte(w.keys[i]))
		}
	}
	for range nodes {
		w.metrics = append(w.metrics, prometheus.NewRegistry())
	}
	w.Cluster = New(t, Options{
		Seed: 1, Nodes: nodes, Policy: node.LeadersSpread, Delay: 100 * time.Microsecond, Jitter: 50 * time.Microsecond,
		Configure: func(i int, cfg *node.Config) {
			connect := cfg.Transport
			cfg.InitialSplits, cfg.Registerer = splits, w.metrics[i-1]
			cfg.Transport = func(p node.TransportParams) (node.PeerTransport, error) {
				inner, err := connect(p)
				return scaleCounter{inner, w}, err
			}
			cfg.CPUs = func() (used, cpus float64) {
				if w.saturated.Load() {
					return 1, 1
				}
				return 0, 1
			}
		},
	})
	return w
}

// watch starts prev_kv watchers on the last nodes, and returns the count of their events.
func (w *scaleWorld) watch(nodes int, key string, opts ...clientv3.OpOption) (events *atomic.Int64, stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	events = &atomic.Int64{}
	for i := range nodes {
		client := w.Client(w.Size()-i, nil)
		responses := client.Watch(ctx, key, append(opts, clientv3.WithPrevKV())...)
		wg.Go(func() {
			defer client.Close()
			for resp := range responses {
				events.Add(int64(len(resp.Events)))
			}
		})
	}
	return events, func() { cancel(); wg.Wait() }
}

// put has writers on all nodes update random keys, each with a pause between its puts.
func (w *scaleWorld) put(writers, each int, pause time.Duration, keys []string) (puts float64) {
	var wg sync.WaitGroup
	for i := range writers {
		kv, rng := w.Node(i%w.Size()+1).KV(), rand.New(rand.NewPCG(uint64(i), 0))
		wg.Go(func() {
			for range each {
				_, err := kv.Put(context.Background(), &pb.PutRequest{Key: []byte(keys[rng.IntN(len(keys))]), Value: make([]byte, 256)})
				if err != nil {
					w.t.Errorf("put: %v", err)
				}
				time.Sleep(pause)
			}
		})
	}
	wg.Wait()
	return float64(writers * each)
}

// entries returns the log entries that the leaders have proposed.
func (w *scaleWorld) entries() (n float64) {
	for _, reg := range w.metrics {
		families, _ := reg.Gather()
		for _, f := range families {
			if f.GetName() == "pontoon_lane_entry_requests" {
				n += float64(f.Metric[0].GetHistogram().GetSampleCount())
			}
		}
	}
	return n
}

// TestWatchCostsPerPut: with three watching nodes, a put costs few calls, however many nodes lead ranges. Under load
// it costs a fraction of a call.
func TestWatchCostsPerPut(t *testing.T) {
	longtest.Skip(t)
	const watchers = 3
	for _, nodes := range []int{8, 24} {
		t.Run(fmt.Sprint(nodes, " nodes"), func(t *testing.T) {
			if nodes > 8 {
				longtest.Skip(t)
			}
			bubble(t, func(t *testing.T) {
				w := newScaleWorld(t, nodes)
				events, stop := w.watch(watchers, "/scale/", clientv3.WithPrefix())
				defer stop()
				w.put(1, 10, 50*time.Millisecond, w.keys)
				for _, c := range []struct {
					name            string
					writers, each   int
					pause           time.Duration
					calls, exchange float64
				}{
					{"50 puts/s", 1, 50, 20 * time.Millisecond, 8, 8},
					{"300 puts/s", 3, 40, 8 * time.Millisecond, 8, 8},
					{"busy", 200, 20, 0, 1, 0.8},
				} {
					had, calls, exchanges := events.Load(), w.feedCalls.Load(), w.exchanges.Load()
					puts := w.put(c.writers, c.each, c.pause, w.keys)
					time.Sleep(50 * time.Millisecond)
					perPut := func(now *atomic.Int64, before int64) float64 { return float64(now.Load()-before) / puts }
					got, f, x := perPut(events, had), perPut(&w.feedCalls, calls), perPut(&w.exchanges, exchanges)
					t.Logf("%s, per put: %.2f events, %.2f feed calls, %.2f remote exchanges", c.name, got, f, x)
					if got != watchers || f > c.calls || x > c.exchange {
						t.Errorf("%s: want %d events, and at most %v calls and %v exchanges", c.name, watchers, c.calls, c.exchange)
					}
				}
			})
		})
	}
}

// TestWatchOfOneKeyCostsOneKey: the other events of its range do not travel to the watcher's node.
func TestWatchOfOneKeyCostsOneKey(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w := newScaleWorld(t, 6)
		key := w.keys[3] + "/watched"
		events, stop := w.watch(w.Size(), key)
		defer stop()
		time.Sleep(5 * time.Second)
		before := w.feedBytes.Load()
		w.put(10, 20, time.Millisecond, w.keys[3:4])
		unwatched := w.feedBytes.Load() - before
		w.put(1, 2, 50*time.Millisecond, []string{key})
		// Three nodes lack the range, and get both values. The previous one is a short delta.
		if watched := w.feedBytes.Load() - before - unwatched; unwatched > 0 || watched < 3*2*256 || events.Load() != 12 {
			t.Errorf("%d bytes for 200 other puts; %d bytes and %d events for two of the key", unwatched, watched, events.Load())
		}
	})
}

// TestMovesDoNotStallWatchers: a replica hears of its removal only after an election timeout, so its feeds must end
// before that.
func TestMovesDoNotStallWatchers(t *testing.T) {
	longtest.Skip(t)
	bubble(t, func(t *testing.T) {
		w := newScaleWorld(t, 6)
		w.saturated.Store(true) // feeds then stay with their replicas when leaders move
		events, stop := w.watch(w.Size(), w.keys[3]+"/watched")
		defer stop()
		time.Sleep(4 * time.Second)
		var moves sync.WaitGroup
		var moved atomic.Bool
		moves.Go(func() {
			defer moved.Store(true)
			for seed := range uint64(8) {
				w.Move(1, w.keys[3], seed)
			}
		})
		moves.Go(func() {
			for !moved.Load() {
				w.put(6, 10, 0, w.keys[3:4])
			}
		})
		var longest time.Duration
		for !moved.Load() {
			want := events.Load() + int64(w.Size())
			w.put(1, 1, 0, []string{w.keys[3] + "/watched"})
			began := time.Now()
			for events.Load() < want && time.Since(began) < time.Minute {
				time.Sleep(10 * time.Millisecond)
			}
			longest = max(longest, time.Since(began))
		}
		moves.Wait()
		if t.Logf("the longest delay was %v", longest); longest > 200*time.Millisecond {
			t.Error("an event waited for a removed replica")
		}
	})
}

// TestSaturationGrowsBatches: saturated nodes put more requests into each log entry, but do not delay a lone writer.
func TestSaturationGrowsBatches(t *testing.T) {
	longtest.Skip(t)
	bubble(t, func(t *testing.T) {
		w := newScaleWorld(t, 6)
		measure := func() (entries float64, lone time.Duration) {
			before := w.entries()
			puts := w.put(120, 10, 0, w.keys)
			entries = (w.entries() - before) / puts
			time.Sleep(time.Second)
			began := time.Now()
			w.put(1, 20, 0, w.keys[:1])
			return entries, time.Since(began) / 20
		}
		idle, _ := measure()
		w.saturated.Store(true)
		time.Sleep(4 * time.Second)
		saturated, lone := measure()
		t.Logf("entries per put: %.2f, and %.2f when saturated; a lone put then takes %v", idle, saturated, lone)
		if saturated > idle*0.7 || lone > 10*time.Millisecond {
			t.Error("want larger entries, and no wait for a lone writer")
		}
	})
}
