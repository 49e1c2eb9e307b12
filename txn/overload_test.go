package txn

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

func putKeys(value string, keys ...string) *pb.TxnRequest {
	txn := &pb.TxnRequest{}
	for _, key := range keys {
		put := &pb.PutRequest{Key: []byte(key), Value: []byte(value)}
		txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
	}
	return txn
}

// loaded runs a test on two nodes that batch, and three ranges that meet at m and t. It returns the steps that
// the nodes have sent.
func loaded(t *testing.T, delay time.Duration, test func(t *testing.T, w *world)) (steps map[pontoonpb.RangeCall_Kind]int) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(1, faults{delay: delay, batches: true}, 0, "m", "t")
		w.noReaders, w.configure = true, func(cfg *Config) { cfg.Timeout = 20 * time.Second }
		w.boot(1, 1)
		w.boot(2, 1)
		ctx, stop := context.WithCancel(t.Context())
		var ticking sync.WaitGroup
		ticking.Go(func() {
			for n := 1; ctx.Err() == nil; n++ {
				time.Sleep(10 * time.Millisecond)
				w.tick(n)
			}
		})
		test(t, w)
		time.Sleep(40 * time.Second)
		stop()
		ticking.Wait()
		if len(w.wrong)+len(w.leftovers()) > 0 {
			t.Error(w.wrong, w.leftovers())
		}
		for _, n := range w.nodes {
			_ = n.svc.Close()
		}
		steps = maps.Clone(w.steps)
	})
	return steps
}

// crowd runs clients on node 1 that each write keys of their own in the first two ranges. It returns the longest
// time that a transaction took.
func crowd(t *testing.T, w *world, clients, each int) (longest time.Duration) {
	var mu sync.Mutex
	var wg sync.WaitGroup
	for c := range clients {
		wg.Go(func() {
			for i := range each {
				time.Sleep(time.Duration(w.roll(int(w.faults.delay))))
				begun := time.Now()
				if _, err := execute(t.Context(), w, 1, putKeys("v", fmt.Sprint("b", c, ".", i), fmt.Sprint("q", c, ".", i))); err != nil {
					t.Error(err)
				}
				mu.Lock()
				longest = max(longest, time.Since(begun))
				mu.Unlock()
			}
		})
	}
	wg.Wait()
	return longest
}

// However slow the cluster is, transactions share their attempts, and no timer sends probes or queries.
func TestSlownessAddsNoSteps(t *testing.T) {
	const clients, each = 150, 4
	for _, delay := range []time.Duration{5 * time.Millisecond, 700 * time.Millisecond} {
		steps := loaded(t, delay, func(t *testing.T, w *world) { crowd(t, w, clients, each) })
		t.Logf("messages take up to %v: %v", delay, steps)
		if n := steps[pontoonpb.RangeCall_PREPARE]; n > clients*each/8 {
			t.Errorf("messages take up to %v: %d Prepares for %d transactions", delay, n, clients*each)
		}
		if steps[pontoonpb.RangeCall_YIELD]+steps[pontoonpb.RangeCall_QUERY] > 0 ||
			steps[pontoonpb.RangeCall_FORGET] > steps[pontoonpb.RangeCall_COMMIT] || // a probe is a Forget
			steps[pontoonpb.RangeCall_PREPARE] != 2*steps[pontoonpb.RangeCall_COMMIT] {
			t.Errorf("messages take up to %v: steps beyond the protocol's: %v", delay, steps)
		}
	}
}

// The clients of a busy coordinator share one batch, instead of forming two that take turns.
func TestBusyCoordinatorRests(t *testing.T) {
	const clients, warm = 130, 300 * time.Millisecond
	var mu sync.Mutex
	ended := map[time.Time]int{} // the members of a batch end at the same virtual time
	loaded(t, 20*time.Millisecond, func(t *testing.T, w *world) {
		var wg sync.WaitGroup
		begun := time.Now()
		for c := range clients {
			wg.Go(func() {
				for i := 0; time.Since(begun) < 2*warm; i++ {
					time.Sleep(time.Duration(w.roll(int(2 * time.Millisecond))))
					if _, err := execute(t.Context(), w, 1, putKeys("v", fmt.Sprint("b", c, ".", i%3), fmt.Sprint("q", c, ".", i%3))); err != nil {
						t.Error(err)
					}
					mu.Lock()
					if age := time.Since(begun); age > warm && age < 2*warm {
						ended[time.Now()]++
					}
					mu.Unlock()
				}
			})
		}
		wg.Wait()
	})
	sizes := slices.Sorted(maps.Values(ended))
	if len(sizes) < 2 || sizes[0] < clients*3/4 {
		t.Errorf("%d clients formed batches of %v", clients, sizes)
	}
}

// A few clients do not wait for one another's flights.
func TestFewClientsDoNotQueue(t *testing.T) {
	const delay = 20 * time.Millisecond
	loaded(t, delay, func(t *testing.T, w *world) {
		if longest := crowd(t, w, 8, 20); longest > 4*delay+flightSpacing {
			t.Errorf("a transaction took %v, which is more than two round trips", longest)
		}
	})
}

// A range without a leader delays the transactions of other ranges once, and they stay batched.
func TestBatchesBesideLeaderlessRange(t *testing.T) {
	const clients, each, doomed = 100, 10, 10
	steps := loaded(t, 50*time.Millisecond, func(t *testing.T, w *world) {
		w.leaderless = ids.UserSpan([]byte("t"), []byte{0})
		var wg sync.WaitGroup
		for i := range doomed {
			wg.Go(func() {
				time.Sleep(time.Duration(i+1) * 300 * time.Millisecond)
				if _, err := execute(t.Context(), w, 1, putKeys("v", fmt.Sprint("a", i), fmt.Sprint("z", i))); err == nil {
					t.Error("a range without a leader was written")
				}
			})
		}
		if longest := crowd(t, w, clients, each); longest > 2*time.Second {
			t.Errorf("a transaction on healthy ranges took %v", longest)
		}
		wg.Wait()
	})
	if n := steps[pontoonpb.RangeCall_COMMIT]; n > clients*each/10 {
		t.Errorf("%d Commits for %d transactions", n, clients*each)
	}
}

// However often an attempt is wounded, a slow participant gets few Yields.
func TestYieldsBackOff(t *testing.T) {
	steps := loaded(t, time.Millisecond, func(t *testing.T, w *world) {
		w.slowTo = map[string]time.Duration{"1:q": 2 * time.Second}
		go func() {
			for range 100 {
				time.Sleep(20 * time.Millisecond)
				w.nodes[1].svc.Wound(ids.Attempt{Node: 1, Incarnation: 1, Seq: 1})
			}
		}()
		if _, err := execute(t.Context(), w, 1, putBoth("1")); err != nil {
			t.Error(err)
		}
	})
	if n := steps[pontoonpb.RangeCall_YIELD]; n == 0 || n > 8 {
		t.Errorf("%d Yields after 100 wounds", n)
	}
}

// While a coordinator releases the locks of an aborted attempt, recovery leaves them alone.
func TestSlowAbortIsNotRecovered(t *testing.T) {
	steps := loaded(t, 400*time.Millisecond, func(t *testing.T, w *world) {
		w.slowTo = map[string]time.Duration{"1:q": time.Second}
		ctx, cancel := context.WithTimeout(t.Context(), 900*time.Millisecond)
		defer cancel()
		if _, err := execute(ctx, w, 1, putBoth("1")); err == nil {
			t.Error("the transaction was not aborted")
		}
	})
	if n := steps[pontoonpb.RangeCall_QUERY]; n > 0 {
		t.Errorf("%d queries", n)
	}
}

// An anchor does not know an attempt whose Prepare is still on its way. Readers must not have it aborted for that.
func TestSlowAnchorIsNotAborted(t *testing.T) {
	steps := loaded(t, time.Millisecond, func(t *testing.T, w *world) {
		w.slowTo = map[string]time.Duration{"1:b": 1800 * time.Millisecond}
		var wg sync.WaitGroup
		defer wg.Wait()
		wg.Go(func() {
			b := rangegroup.Blocked{
				Range: 2, Attempt: ids.Attempt{Node: 1, Incarnation: 1, Seq: 1}, Anchor: ids.UserKey([]byte("b")),
				Spans: []ids.Span{keySpan(ids.UserKey([]byte("q")))}, At: 1,
			}
			for ; b.Age < 1700*time.Millisecond; b.Age += 50 * time.Millisecond {
				time.Sleep(50 * time.Millisecond)
				w.nodes[2].svc.Blocked(b)
			}
		})
		if _, err := execute(t.Context(), w, 1, putBoth("1")); err != nil {
			t.Error(err)
		}
	})
	if steps[pontoonpb.RangeCall_QUERY] == 0 || steps[pontoonpb.RangeCall_PREPARE] != 2 {
		t.Errorf("expected queries, and one attempt: %v", steps)
	}
}

// The ranges of a node share one query for their readers, but only if its answer is recent enough.
func TestReadersShareQueries(t *testing.T) {
	loaded(t, 20*time.Millisecond, func(t *testing.T, w *world) {
		held := make(chan ids.Attempt)
		w.nodes[1].svc.cfg.Step = func(point string, a ids.Attempt) {
			if point == PointPreparedAll {
				held <- a
				time.Sleep(time.Second)
			}
		}
		go func() { _, _ = execute(t.Context(), w, 1, putBoth("1")) }()
		b := rangegroup.Blocked{Attempt: <-held, Anchor: ids.UserKey([]byte("b")), At: 1}
		for b.Range = 1; b.Range <= 20; b.Range++ {
			w.nodes[2].svc.Blocked(b)
		}
		time.Sleep(100 * time.Millisecond)
		w.mu.Lock()
		if n := w.steps[pontoonpb.RangeCall_QUERY]; n != 1 {
			t.Errorf("%d queries for 20 ranges", n)
		}
		w.mu.Unlock()

		old := &inquiry{done: make(chan struct{}), undecided: &pontoonpb.QueryReply{Revision: 1}}
		r := &w.nodes[2].svc.recovery
		r.recoveryMu.Lock()
		r.inquiries[b.Attempt] = old
		r.recoveryMu.Unlock()
		time.AfterFunc(time.Millisecond, func() {
			r.recoveryMu.Lock()
			defer r.recoveryMu.Unlock()
			delete(r.inquiries, b.Attempt)
			close(old.done)
		})
		w.mu.Lock()
		w.current, b.At = 2, 2
		w.mu.Unlock()
		if reply, err := w.nodes[2].svc.inquire(t.Context(), &b); err != nil || reply.Revision != 2 {
			t.Errorf("a reader at revision 2 got %v, %v", reply, err)
		}
	})
}

// A stuck lock delays the transactions of other ranges once, and they stay batched.
func TestBatchesBesideStuckLock(t *testing.T) {
	const clients, each = 100, 10
	steps := loaded(t, 50*time.Millisecond, func(t *testing.T, w *world) {
		var once sync.Once
		w.nodes[2].svc.cfg.Step = func(point string, _ ids.Attempt) {
			if point == PointPreparedAll {
				once.Do(func() { time.Sleep(6 * time.Second) })
			}
		}
		var wg sync.WaitGroup
		for i := range 10 {
			wg.Go(func() {
				time.Sleep(time.Duration(i) * 300 * time.Millisecond)
				node := ids.NodeID(2 - min(i, 1)) // the first one gets stuck
				if _, err := execute(t.Context(), w, node, putKeys("v", fmt.Sprint("a", i), "z")); err != nil {
					t.Error(err)
				}
			})
		}
		if longest := crowd(t, w, clients, each); longest > 2*time.Second {
			t.Errorf("a transaction on other keys took %v", longest)
		}
		wg.Wait()
	})
	if n := steps[pontoonpb.RangeCall_COMMIT]; n > clients*each/10 {
		t.Errorf("%d Commits for %d transactions", n, clients*each)
	}
}

// Only the anchor's lock lists all participants.
func TestShortLists(t *testing.T) {
	loaded(t, time.Millisecond, func(t *testing.T, w *world) {
		w.nodes[1].svc.cfg.Step = func(point string, _ ids.Attempt) {
			w.mu.Lock()
			defer w.mu.Unlock()
			for _, l := range w.locks {
				listsAll := len(l.participants) == 2
				if point == PointPreparedAll && listsAll != l.span.Contains(l.anchor) {
					t.Errorf("the lock of %v lists %v", l.span, l.participants)
				}
			}
		}
		if _, err := execute(t.Context(), w, 1, putBoth("1")); err != nil {
			t.Error(err)
		}
	})
}

// A coordinator hangs after its commit. Its participant resolves without it, even if its leader keeps changing.
func TestOverdueAttemptIsQueried(t *testing.T) {
	loaded(t, time.Millisecond, func(t *testing.T, w *world) {
		w.nodes[1].svc.cfg.Step = func(point string, _ ids.Attempt) {
			if point == PointCommitted {
				time.Sleep(15 * time.Second)
			}
		}
		go func() { _, _ = execute(t.Context(), w, 1, putBoth("1")) }()
		locks := 0
		for range 7 {
			time.Sleep(time.Second)
			w.mu.Lock()
			w.newTermLocked(ids.UserSpace)
			locks = len(w.locks)
			w.mu.Unlock()
		}
		if locks > 0 {
			t.Error("the lock is still held after 7 s")
		}
	})
}
