package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// TestIdleRangesCostNothing counts the exchange joins and the turns of groups for one event, one progress
// notification and one page over many ranges. Asking each range would take at least one of both for each range.
func TestIdleRangesCostNothing(t *testing.T) {
	const ranges, samples = 120, 5
	bubble(t, func(t *testing.T) {
		regs := map[int]*prometheus.Registry{}
		c := New(t, Options{Seed: 1, Nodes: 4, Splits: -1, Policy: node.LeadersSpread,
			Configure: func(i int, cfg *node.Config) {
				regs[i] = prometheus.NewRegistry()
				cfg.Registerer = regs[i]
				for r := 1; r < ranges; r++ {
					cfg.InitialSplits = append(cfg.InitialSplits, fmt.Appendf(nil, "w/%03d", r))
				}
			}})
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		c.must(c.Node(1).Process().PutSetting(ctx, "balance", []byte(`{"paused": {"leaders": true}}`)))
		time.Sleep(5 * time.Second)
		cl := c.Client(2, nil)
		defer func() { _ = cl.Close() }()
		events := cl.Watch(ctx, "w/", clientv3.WithPrefix(), clientv3.WithCreatedNotify())
		<-events
		work := func() (sum float64) {
			for _, reg := range regs {
				sum += metric(t, reg, "pontoon_exchange_joins_total") + metric(t, reg, "pontoon_raft_turns_total")
			}
			return sum
		}
		measure := func(what string, f func(i int)) {
			for i := range samples {
				f(i)
			}
			time.Sleep(2 * time.Second) // the groups fall asleep
			before := work()
			for i := range samples {
				f(i)
			}
			if each := (work() - before) / samples; each > ranges {
				t.Errorf("%s over %d ranges takes %.0f joins and turns", what, ranges, each)
			} else {
				t.Logf("%s: %.0f joins and turns", what, each)
			}
		}
		measure("an event", func(i int) {
			put, err := cl.Put(ctx, fmt.Sprintf("w/%03d", 20*i), "v")
			c.must(err)
			if got := <-events; len(got.Events) != 1 || got.Events[0].Kv.ModRevision != put.Header.Revision {
				t.Fatalf("got %v, want the event of revision %d", got, put.Header.Revision)
			}
		})
		measure("a progress notification", func(int) {
			put, err := cl.Put(ctx, "a", "v")
			c.must(err)
			c.must(cl.RequestProgress(ctx))
			if got := <-events; !got.IsProgressNotify() || got.Header.Revision < put.Header.Revision {
				t.Fatalf("got %v, want progress up to revision %d", got, put.Header.Revision)
			}
		})
		measure("a page", func(int) {
			page, err := cl.Get(ctx, "w/", clientv3.WithPrefix(), clientv3.WithLimit(1))
			if c.must(err); page.Count != samples {
				t.Fatalf("the page counts %d keys, want %d", page.Count, samples)
			}
		})
	})
}

// TestCountsThroughFaults compares counts, which come from the totals of replicas, with lists of all keys at the
// same revision. Transactions, deletions of spans, splits, merges, moves and restarts go on meanwhile.
//
//longtest:costly
func TestCountsThroughFaults(t *testing.T) {
	longtest.Skip(t)
	seeds(t, func(t *testing.T, seed uint64) {
		c := New(t, Options{Seed: seed, Nodes: 5, Splits: 14, Policy: node.LeadersSpread})
		w := c.StartClients(ClientOptions{Clients: 6, Think: 30 * time.Millisecond})
		watchers := w.StartWatchers(WatchOptions{Streams: c.Size(), Watchers: 2})
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		compared := 0
		wg.Go(func() {
			rng := rand.New(rand.NewPCG(seed, 26))
			var seen int64
			list := func(req *pb.RangeRequest) (*pb.RangeResponse, error) {
				ctx, cancel := context.WithTimeout(ctx, time.Second)
				defer cancel()
				req.Key, req.RangeEnd = []byte{0}, []byte{0}
				return c.Node(1+rng.IntN(5)).KV().Range(ctx, req)
			}
			for clock.Sleep(ctx, 50*time.Millisecond) {
				req := &pb.RangeRequest{CountOnly: rng.IntN(2) == 0, Limit: 2}
				if rng.IntN(2) == 0 {
					req.Revision = max(0, seen-rng.Int64N(20))
				}
				page, err := list(req)
				if err != nil {
					continue // a range may lack quorum; the test fails if no read succeeds
				}
				if seen = page.Header.Revision; req.Revision == 0 {
					req.Revision = seen
				}
				all, err := list(&pb.RangeRequest{Revision: req.Revision, KeysOnly: true})
				if err != nil {
					continue
				}
				if compared++; page.Count != int64(len(all.Kvs)) {
					t.Errorf("revision %d: the count is %d, and there are %d keys", req.Revision, page.Count, len(all.Kvs))
					return
				}
			}
		})
		c.Nemesis(*durationFlag, AllFaults|Splits|Moves|Merges)
		watchers.Verify(c.Verify(w).Revision)
		time.Sleep(time.Second)
		cancel()
		if wg.Wait(); compared == 0 {
			t.Error("no count was compared")
		}
	})
}
