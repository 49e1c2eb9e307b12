package txn

import (
	"context"
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

var lastRange = ids.UserSpan([]byte("t"), []byte{0})

// failPrepares lets fail answer the Prepares of the last range.
func failPrepares(w *world, fail func(context.Context, *pontoonpb.PrepareReply) error) {
	w.intercept = func(ctx context.Context, key []byte, _, reply proto.Message) (bool, error) {
		r, ok := reply.(*pontoonpb.PrepareReply)
		if !ok || !lastRange.Contains(key) {
			return false, nil
		}
		time.Sleep(5 * time.Millisecond)
		return true, fail(ctx, r)
	}
}

func neverAnswer(ctx context.Context, _ *pontoonpb.PrepareReply) error {
	<-ctx.Done()
	return &ids.AmbiguousError{Reason: "no answer in time"}
}

// delaySteps delays all steps to the first range, and to the others.
func delaySteps(w *world, first, others time.Duration) {
	w.intercept = func(_ context.Context, key []byte, _, _ proto.Message) (bool, error) {
		if string(ids.EtcdKey(key)) < "m" {
			time.Sleep(first)
		} else {
			time.Sleep(others)
		}
		return false, nil
	}
}

// besideStall runs a crowd on the first two ranges, and n transactions that also need the last one.
func besideStall(t *testing.T, w *world, n int) {
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() {
			time.Sleep(time.Duration(i+1) * 300 * time.Millisecond)
			ctx, cancel := context.WithTimeout(t.Context(), 7*time.Second)
			defer cancel()
			_, _ = execute(ctx, w, 1, putKeys("v", fmt.Sprint("a", i), fmt.Sprint("z", i)))
		})
	}
	if longest := crowd(t, w, 100, 10); longest > 3*time.Second {
		t.Errorf("a transaction on healthy ranges took %v", longest)
	}
	wg.Wait()
}

// batcherOf returns node 1's batcher for the first two ranges.
func batcherOf(w *world) *batcher {
	return w.nodes[1].svc.batcherFor([]*ids.Descriptor{{ID: 1}, {ID: 2}})
}

// together holds up that batcher until the clients have queued their transactions, and waits for them.
func together(w *world, clients ...func()) {
	b := batcherOf(w)
	addFlights := func(n int) {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.fast.flights += n
		b.scheduleLocked()
	}
	addFlights(flightsCrowd.Get())
	var wg sync.WaitGroup
	for _, client := range clients {
		wg.Go(client)
	}
	synctest.Wait()
	addFlights(-flightsCrowd.Get())
	wg.Wait()
}

// inOneBatch runs two transactions on the first two ranges as a batch.
func inOneBatch(t *testing.T, w *world) {
	client := func(i int) func() {
		return func() {
			if _, err := execute(t.Context(), w, 1, putKeys("v", fmt.Sprint("b", i), fmt.Sprint("q", i))); err != nil {
				t.Error(err)
			}
		}
	}
	together(w, client(0), client(1))
}

func typicalFlight(w *world) time.Duration {
	b := batcherOf(w)
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.fast.crowd.Typical()
}

// However a range with a leader stalls, it delays the transactions of other ranges once, and they stay batched.
func TestBatchesBesideStalledRange(t *testing.T) {
	longtest.Skip(t)
	for name, stall := range map[string]func(t *testing.T, w *world){
		"silent": func(_ *testing.T, w *world) { failPrepares(w, neverAnswer) },
		"refusing": func(_ *testing.T, w *world) {
			failPrepares(w, func(_ context.Context, r *pontoonpb.PrepareReply) error {
				r.Refused = true
				return nil
			})
		},
		"failing": func(_ *testing.T, w *world) {
			failPrepares(w, func(context.Context, *pontoonpb.PrepareReply) error { return &ids.AmbiguousError{} })
		},
		"unrouted": func(_ *testing.T, w *world) { w.unlocatable, w.routeLost = lastRange, true },
		"stuck lock on an earlier release": func(t *testing.T, w *world) {
			w.intercept = func(_ context.Context, _ []byte, req, _ proto.Message) (bool, error) {
				if p, ok := req.(*pontoonpb.PrepareRequest); ok {
					p.LockWaitMs = 0
				}
				return false, nil
			}
			var once sync.Once
			w.nodes[2].svc.cfg.Step = func(point string, _ ids.Attempt) {
				if point == PointPreparedAll {
					once.Do(func() { time.Sleep(6 * time.Second) })
				}
			}
			go func() { _, _ = execute(t.Context(), w, 2, putKeys("v", "c", "z0", "z1", "z2", "z3")) }()
		},
	} {
		t.Run(name, func(t *testing.T) {
			steps := loaded(t, 50*time.Millisecond, func(t *testing.T, w *world) {
				stall(t, w)
				besideStall(t, w, 10)
			})
			if n := steps[pontoonpb.RangeCall_COMMIT]; n > 100 {
				t.Errorf("%d Commits for 1,000 transactions", n)
			}
		})
	}
}

// If a batch waits for stuck locks in all its ranges, only they can tell that from slowness.
func TestStuckLocksInAllRanges(t *testing.T) {
	loaded(t, time.Millisecond, func(t *testing.T, w *world) {
		at(2, PointPreparedAll, func() { time.Sleep(6 * time.Second) })(&w.nodes[2].svc.cfg)
		stuck := putKeys("v", "a")
		for _, key := range []string{"b0", "q0"} { // a batch would skip the locks of single keys
			stuck.Compare = append(stuck.Compare, &pb.Compare{Key: []byte(key), RangeEnd: []byte(key + "0"), TargetUnion: &pb.Compare_Version{}})
		}
		go func() { _, _ = execute(t.Context(), w, 2, stuck) }()
		time.AfterFunc(2*time.Second, func() {
			w.mu.Lock()
			defer w.mu.Unlock()
			if _, ok := w.latest[string(ids.UserKey([]byte("b1")))]; !ok {
				t.Error("the member on other keys still waits after 2 s")
			}
		})
		time.Sleep(10 * time.Millisecond)
		inOneBatch(t, w)
	})
}

// If a batch keeps failing and no range can be named, its members run alone.
func TestBatchWithoutProgress(t *testing.T) {
	loaded(t, 50*time.Millisecond, func(t *testing.T, w *world) {
		w.intercept = func(_ context.Context, _ []byte, req, reply proto.Message) (bool, error) {
			commit, _ := req.(*pontoonpb.CommitRequest)
			if commit.GetExtraRevisions() == 0 {
				return false, nil
			}
			reply.(*pontoonpb.CommitReply).Outcome = pontoonpb.Outcome_OUTCOME_ABORTED
			return true, nil
		}
		inOneBatch(t, w)
	})
}

// A member whose route is evicted while it queues does not keep the others waiting for the lookup.
func TestRouteLostWhileQueued(t *testing.T) {
	loaded(t, time.Millisecond, func(t *testing.T, w *world) {
		w.unlocatable = lastRange
		w.routeCached.Store(true)
		w.routeLost = true
		begun := time.Now()
		together(w, func() { _, _ = execute(t.Context(), w, 1, putKeys("v", "a", "z")) }, func() {
			if _, err := execute(t.Context(), w, 1, putBoth("v")); err != nil || time.Since(begun) > 2*time.Second {
				t.Errorf("the other member took %v: %v", time.Since(begun), err)
			}
		})
	})
}

// A batch that loses conflicts in changing ranges stays together.
func TestConflictsAreNoStall(t *testing.T) {
	steps := loaded(t, time.Millisecond, func(t *testing.T, w *world) {
		until := time.Now().Add(3 * time.Second)
		w.intercept = func(_ context.Context, key []byte, req, reply proto.Message) (bool, error) {
			p, ok := req.(*pontoonpb.PrepareRequest)
			if !ok || time.Now().After(until) || (p.Attempt.Number%2 == 0) == (string(ids.EtcdKey(key)) < "m") {
				return false, nil
			}
			time.Sleep(100 * time.Millisecond)
			reply.(*pontoonpb.PrepareReply).Refused = true
			return true, nil
		}
		inOneBatch(t, w)
	})
	if n := steps[pontoonpb.RangeCall_COMMIT]; n != 1 {
		t.Errorf("%d Commits for one batch", n)
	}
}

// A saturated cluster has one node that is twice as slow. No batch gives up, not even the first.
func TestSaturationIsNoStall(t *testing.T) {
	for _, delay := range []time.Duration{500 * time.Millisecond, time.Second, 2 * time.Second} {
		steps := loaded(t, time.Millisecond, func(t *testing.T, w *world) {
			delaySteps(w, delay, 2*delay)
			inOneBatch(t, w)
			crowd(t, w, 150, 3)
		})
		if steps[pontoonpb.RangeCall_YIELD] > 0 || steps[pontoonpb.RangeCall_PREPARE] != 2*steps[pontoonpb.RangeCall_COMMIT] {
			t.Errorf("steps take %v or twice that: %v", delay, steps)
		}
	}
}

// The patience grows with slow answers, but not with flights that get none.
func TestPatience(t *testing.T) {
	loaded(t, time.Millisecond, func(t *testing.T, w *world) {
		failPrepares(w, neverAnswer)
		ctx, cancel := context.WithTimeout(t.Context(), linkPeriod/2) // the batcher must still be the same
		defer cancel()
		_, _ = execute(ctx, w, 1, putKeys("v", "a", "z"))
		if d := typicalFlight(w); d > 0 {
			t.Errorf("a stalled flight has raised the typical duration to %v", d)
		}
	})
	loaded(t, time.Millisecond, func(t *testing.T, w *world) {
		delaySteps(w, time.Second, time.Second)
		inOneBatch(t, w)
		if d := typicalFlight(w); d < 400*time.Millisecond {
			t.Errorf("after a batch that outlasted its timer, the typical duration is %v", d)
		}
	})
	loaded(t, time.Millisecond, func(t *testing.T, w *world) {
		delaySteps(w, 0, 1800*time.Millisecond)
		inOneBatch(t, w) // gives up on the slow range
		time.Sleep(10 * time.Second)
		w.mu.Lock()
		clear(w.steps)
		w.mu.Unlock()
		inOneBatch(t, w)
		w.mu.Lock()
		defer w.mu.Unlock()
		if n := w.steps[pontoonpb.RangeCall_PREPARE]; n != 2 {
			t.Errorf("the second batch with a slow range took %d Prepares", n)
		}
	})
}

// Each forgotten attempt stays active for a time of its own, without its requests and replies.
func TestGraceAfterForget(t *testing.T) {
	loaded(t, time.Millisecond, func(t *testing.T, w *world) {
		s := w.nodes[1].svc
		w.slowTo = map[string]time.Duration{"1:q": 2 * time.Second}
		slow, fast := ids.Attempt{Node: 1, Incarnation: 1, Seq: 1}, ids.Attempt{Node: 1, Incarnation: 1, Seq: 2}
		go func() { _, _ = execute(t.Context(), w, 1, putBoth("1")) }()
		time.Sleep(1950 * time.Millisecond) // so that both are forgotten together
		s.mu.Lock()
		state := weak.Make(s.attempts[slow])
		s.mu.Unlock()
		if _, err := execute(t.Context(), w, 1, putKeys("v", "c", "r")); err != nil {
			t.Error(err)
		}
		time.Sleep(time.Second)
		if a, b := s.statusOf(slow).active, s.statusOf(fast).active; !a || b {
			t.Errorf("the slow attempt is active: %v, the fast one: %v", a, b)
		}
		runtime.GC()
		if state.Value() != nil {
			t.Error("the forgotten attempt is still in memory")
		}
	})
}

// A coordinator that hangs after its commit blocks writers for about 2 s.
func TestHangAfterCommit(t *testing.T) {
	loaded(t, time.Millisecond, func(t *testing.T, w *world) {
		var hung atomic.Bool
		w.nodes[1].svc.cfg.Step = func(point string, _ ids.Attempt) {
			if point == PointCommitted {
				hung.Store(true)
				time.Sleep(15 * time.Second)
			}
		}
		go func() { _, _ = execute(t.Context(), w, 1, putBoth("1")) }()
		time.Sleep(10 * time.Millisecond)
		begun := time.Now()
		if _, err := execute(t.Context(), w, 2, putBoth("2")); err != nil || !hung.Load() || time.Since(begun) > 2500*time.Millisecond {
			t.Errorf("the next writer took %v: %v", time.Since(begun), err)
		}
	})
}

// If every step is slow, a slow Resolve causes no query.
func TestSlowResolveIsNotQueried(t *testing.T) {
	steps := loaded(t, time.Millisecond, func(t *testing.T, w *world) {
		w.intercept = func(_ context.Context, _ []byte, req, _ proto.Message) (bool, error) {
			time.Sleep(800 * time.Millisecond)
			if _, ok := req.(*pontoonpb.ResolveRequest); ok {
				time.Sleep(1600 * time.Millisecond)
			}
			return false, nil
		}
		inOneBatch(t, w)
	})
	if n := steps[pontoonpb.RangeCall_QUERY]; n > 0 {
		t.Errorf("%d queries", n)
	}
}
