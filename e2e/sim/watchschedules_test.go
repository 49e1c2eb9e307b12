package sim

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/e2e/history"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// single is one watcher on one stream, with what it got.
type single struct {
	s  *WatchStream
	mu sync.Mutex
	// These are guarded by mu.
	created   bool
	canceled  *pb.WatchResponse
	revisions []int64
	times     []time.Time // when each revision came
	progress  int64
}

// watchOne watches a span from a revision on (0: now). It waits until the watcher is created.
func watchOne(c *Cluster, i int, span history.Span, start int64) *single {
	c.t.Helper()
	s, err := c.Node(i).Watch(context.Background())
	if err != nil {
		c.t.Fatal(err)
	}
	w := &single{s: s}
	r := &pb.WatchCreateRequest{Key: []byte(span.Key), RangeEnd: []byte(span.End), StartRevision: start}
	if span.End == everythingEnd {
		r.RangeEnd = []byte{0}
	}
	s.reqs <- &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: r}}
	c.wg.Go(func() {
		for {
			select {
			case r := <-s.Responses:
				w.take(r)
			case <-s.Gone():
				return
			case <-s.Done():
				return
			}
		}
	})
	c.Eventually(ProgressWithin, "created", func() error {
		if w.mu.Lock(); w.created {
			w.mu.Unlock()
			return nil
		}
		w.mu.Unlock()
		return errors.New("not yet")
	})
	return w
}

func (w *single) take(r *pb.WatchResponse) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case r.Created:
		w.created = true
	case r.Canceled:
		w.canceled = r
	case len(r.Events) == 0:
		w.progress = r.Header.Revision
	}
	for _, ev := range r.Events {
		w.revisions, w.times = append(w.revisions, ev.Kv.ModRevision), append(w.times, time.Now())
	}
}

func (w *single) seen() (revisions []int64, times []time.Time, canceled *pb.WatchResponse) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return append([]int64{}, w.revisions...), append([]time.Time{}, w.times...), w.canceled
}

// awaits waits until the watcher has a revision. It fails the test if the watcher is canceled.
func (w *single) awaits(c *Cluster, within time.Duration, rev int64) time.Duration {
	c.t.Helper()
	return c.Eventually(within, fmt.Sprintf("seed %d: revision %d is seen", c.opt.Seed, rev), func() error {
		revs, _, canceled := w.seen()
		if canceled != nil {
			c.t.Fatalf("seed %d: canceled: %v", c.opt.Seed, canceled)
		}
		if len(revs) == 0 || revs[len(revs)-1] < rev {
			return fmt.Errorf("%v", revs)
		}
		return nil
	})
}

// versions returns the number of versions of a key in a node's engine.
func versions(c *Cluster, i int, key string) (n int) {
	_ = c.Node(i).Process().Versions(func(kv *mvccpb.KeyValue, _ uint32, _ bool) {
		if string(kv.Key) == key {
			n++
		}
	})
	return n
}

var everything = history.Span{Key: "\x00", End: everythingEnd}

// TestIdleWatchSurvivesCompaction: a range is idle for long, and a watcher of it has missed
// nothing. History is compacted and removed, and the range's leader moves or dies. The watcher must not be
// canceled.
func TestIdleWatchSurvivesCompaction(t *testing.T) {
	longtest.Skip(t)
	for _, policy := range []node.LeaderPolicy{node.LeadersGathered, node.LeadersSpread} {
		t.Run(string(policy), func(t *testing.T) {
			seeds(t, func(t *testing.T, seed uint64) {
				c := New(t, Options{Seed: seed, Nodes: 5, Splits: 9, Policy: policy})
				busy, quiet := Key(Keys-1), Key(0)
				mustPut(t, c, 1, quiet, "0")
				var idle []*single
				for i := 1; i <= c.Size(); i++ {
					idle = append(idle, watchOne(c, i, history.Span{Key: quiet}, 0), watchOne(c, i, history.Span{Key: Key(0), End: Key(5)}, 0),
						watchOne(c, i, history.Span{Key: Key(1), End: Key(2)}, 0))
				}
				everybody := watchOne(c, 1, everything, 0)
				last := int64(0)
				for k := range 100 {
					last = mustPut(t, c, k%5+1, busy, fmt.Sprint(k))
				}
				ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
				defer cancel()
				if _, err := c.Node(2).KV().Compact(ctx, &pb.CompactionRequest{Revision: last}); err != nil {
					t.Fatal(err)
				}
				old := versions(c, c.Leader(RangeID(9)), busy)
				time.Sleep(7 * time.Minute) // until history is removed
				if left := versions(c, c.Leader(RangeID(9)), busy); old < 100 || left > 1 {
					t.Fatalf("seed %d: %d versions became %d: nothing was removed, so nothing is proven", seed, old, left)
				}
				from := c.Leader(RangeID(0))
				for i := 1; i <= c.Size(); i++ {
					if i != from && hasReplica(c, from, RangeID(0), i) {
						c.Transfer(RangeID(0), i)
					}
				}
				time.Sleep(3 * time.Second)
				dies := c.Leader(RangeID(0))
				c.Kill(dies)
				c.Restart(dies)
				c.AwaitReady(readyWithin)
				rev := mustPut(t, c, dies%5+1, quiet, "1")
				for k, w := range idle {
					if k/3+1 == dies {
						continue // its connection is gone
					}
					if k%3 == 2 {
						if _, _, canceled := w.seen(); canceled != nil {
							t.Errorf("seed %d: canceled: %v", seed, canceled)
						}
						continue
					}
					w.awaits(c, 5*time.Second, rev)
					if revs, _, _ := w.seen(); len(revs) != 1 {
						t.Errorf("seed %d: saw %v, not only %d", seed, revs, rev)
					}
				}
				if dies != 1 {
					everybody.awaits(c, 5*time.Second, rev)
				}
			})
		})
	}
}

// TestCoordinatorStallsWatches: a transaction over several ranges is undecided,
// because its coordinator hangs or is dead. Watchers of its ranges still get what other clients write.
func TestCoordinatorStallsWatches(t *testing.T) {
	longtest.Skip(t)
	for name, tc := range map[string]struct {
		hit    func(c *Cluster, coordinator int)
		within time.Duration // the longest time without an event for watchers
	}{
		"hangs": {func(*Cluster, int) { time.Sleep(10 * time.Second) }, 500 * time.Millisecond},
		"dies":  {func(c *Cluster, i int) { c.Kill(i) }, elections},
	} {
		for _, point := range []string{"prepared-all", "before-commit"} {
			t.Run(name+"/"+point, func(t *testing.T) {
				seeds(t, func(t *testing.T, seed uint64) {
					r := newCrash(t, seed, "puts")
					c := r.c
					r.roles = roles{coordinator: 3, anchor: 1, participant: 1}
					r.place()
					other := Key(Keys - 1) // in a range without a part in the transaction
					ws := []*single{watchOne(c, 2, everything, 0), watchOne(c, 2, history.Span{Key: Key(0), End: Key(5)}, 0),
						watchOne(c, 2, history.Span{Key: other}, 0)}
					r.tr.set(point, func(i int) { tc.hit(c, i) })
					answered := make(chan time.Time, 1)
					go func() {
						ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
						defer cancel()
						defer func() { answered <- time.Now() }()
						_, _ = c.Node(3).KV().Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{
							opPut(anchorKey, "t"), opPut(secondKey, "t"), opPut(thirdKey, "t")}})
					}()
					began, last := time.Now(), int64(0)
					for time.Since(began) < 8*time.Second {
						for _, key := range []string{Key(1), other} {
							if rev, err := put(c, 1, key, "x"); err == nil {
								last = rev
							}
						}
						time.Sleep(20 * time.Millisecond)
					}
					for k, w := range ws {
						if k != 1 {
							w.awaits(c, time.Second, last)
						}
						_, times, _ := w.seen()
						longest := time.Duration(0)
						for i := range times {
							since := began
							if i > 0 {
								since = times[i-1]
							}
							longest = max(longest, times[i].Sub(since))
						}
						t.Logf("watcher %d: %d events, at most %v between two", k, len(times), longest)
						if longest > tc.within {
							t.Errorf("seed %d: watcher %d sees nothing for %v", seed, k, longest)
						}
					}
					if at := <-answered; c.Node(3).Up() && at.Sub(began) < 6*time.Second {
						t.Errorf("seed %d: the transaction was answered after %v", seed, at.Sub(began))
					}
				})
			})
		}
	}
}

// metric reads a gauge or counter of a node.
func metric(t *testing.T, reg *prometheus.Registry, name string) float64 {
	t.Helper()
	families, err := reg.Gather()
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range families {
		if f.GetName() == name {
			m := f.GetMetric()[0]
			return max(m.GetGauge().GetValue(), m.GetCounter().GetValue())
		}
	}
	t.Fatalf("no metric %s", name)
	return 0
}

// TestLeaderlessRange: one range has no leader while the others get many megabytes. A watcher
// of all ranges gets nothing meanwhile, needs a bounded amount of memory, and gets everything afterwards.
// Watchers of single ranges continue.
func TestLeaderlessRange(t *testing.T) {
	longtest.Skip(t)
	seeds(t, func(t *testing.T, seed uint64) {
		regs := map[int]*prometheus.Registry{}
		c := New(t, Options{Seed: seed, Nodes: 5, Splits: 9, Configure: func(i int, cfg *node.Config) {
			regs[i] = prometheus.NewRegistry()
			cfg.Registerer = regs[i]
			cfg.MemTableBytes, cfg.WatchBufferBytes = 16<<20, 8<<20
		}})
		dead, alive, down := quorumless(c)
		if dead < 0 {
			t.Fatal("no two nodes take the quorum of a range and leave one to another")
		}
		at := 1
		for at == down[0] || at == down[1] {
			at++
		}
		key := Key(alive * 3)
		first := mustPut(t, c, at, Key(dead*3), "before")
		all := watchOne(c, at, everything, first)
		one := watchOne(c, at, history.Span{Key: key}, 0)
		all.awaits(c, time.Second, first)
		c.Kill(down[0])
		c.Kill(down[1])
		mustPut(t, c, at, key, "x") // elections
		last, most := int64(0), 0.0
		value := strings.Repeat("v", 256<<10)
		const megabytes = 40
		for range megabytes * 4 {
			last = mustPut(t, c, at, key, value)
			most = max(most, metric(t, regs[at], "pontoon_watch_held_bytes"))
		}
		one.awaits(c, time.Second, last)
		if revs, _, _ := all.seen(); len(revs) > 1 && revs[len(revs)-1] >= last {
			t.Errorf("seed %d: the watcher of everything cannot know what happened in range %d", seed, dead)
		}
		spills := metric(t, regs[at], "pontoon_watch_spills_total")
		if most > 9<<20 || spills == 0 {
			t.Errorf("seed %d: up to %v bytes are held, %v spills", seed, most, spills)
		}
		c.Restart(down[0])
		c.Restart(down[1])
		c.AwaitReady(readyWithin)
		caught := all.awaits(c, ProgressWithin, last)
		revs, _, _ := all.seen()
		want := math.Inf(1)
		if ones, _, _ := one.seen(); len(ones) > 0 {
			want = float64(len(ones) + 1)
		}
		if float64(len(revs)) != want {
			t.Errorf("seed %d: the watcher of everything saw %d events, not %v", seed, len(revs), want)
		}
		t.Logf("%d MB written, at most %.1f MB held, %v spills; all was seen %v after the restart", megabytes, most/(1<<20), spills, caught)
	})
}

// quorumless finds two nodes without which one user range has no quorum and another one still has.
func quorumless(c *Cluster) (dead, alive int, down [2]int) {
	time.Sleep(time.Second)
	replicas := func(r int) (on []int) {
		for i := 1; i <= c.Size(); i++ {
			if leader := c.Leader(RangeID(r)); leader != 0 && hasReplica(c, leader, RangeID(r), i) {
				on = append(on, i)
			}
		}
		return on
	}
	for a := 1; a <= c.Size(); a++ {
		for b := a + 1; b <= c.Size(); b++ {
			dead, alive = -1, -1
			for r := range 10 {
				hit := 0
				for _, i := range replicas(r) {
					if i == a || i == b {
						hit++
					}
				}
				switch hit {
				case 2:
					dead = r
				case 0, 1:
					alive = r
				}
			}
			if dead >= 0 && alive >= 0 {
				return dead, alive, [2]int{a, b}
			}
		}
	}
	return -1, -1, down
}
