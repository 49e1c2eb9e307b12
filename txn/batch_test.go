package txn

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/rangegroup/eval/evaltest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// The members of a batch get the responses of a serial execution, also if they read spans that others write to.
func TestBatchEqualsSerial(t *testing.T) {
	g, store, compared := generator{rand.New(rand.NewPCG(*seedFlag, 0))}, evaltest.New(), 0
	for range 300 {
		b := &batch{}
		for len(b.members) < 5 {
			txn, ok := g.request().(*pb.TxnRequest)
			if !ok || eval.CheckTxn(txn, eval.DefaultLimits) != nil {
				continue
			}
			if p := eval.PlanOf(txn); !p.Named && !slices.ContainsFunc(p.Writes, func(s ids.Span) bool { return !s.Single() }) {
				b.members = append(b.members, &member{t: &transaction{op: txn}})
			}
		}
		plan, current := mergePlans(b.members), store.Revision()
		seen, err := newObserved(g.parts(store, &plan), plan.Blind)
		if err == nil {
			_, err = b.evaluate(eval.Env{State: seen, Current: current, Floor: -1}, seen, func(int64, leaseowner.Pins) bool { return false })
		}
		if err != nil {
			t.Fatal(err)
		}
		for i, m := range b.members {
			if b.results[i].err == eval.ErrUndecided {
				continue
			}
			got, _ := b.results[i].result(current + 1)
			want, err := evaluateOn(&eval.Env{State: store, Self: self, Current: store.Revision(), Floor: -1, Fresh: true}, m.t.op)
			if err == nil {
				patch(&want, store.Revision()+1)
			}
			if got.err != err || err == nil && !proto.Equal(got.resp, want.Response) {
				t.Fatalf("member %d: %v\ngot  %v, %v\nwant %v, %v", i, m.t.op, got.resp, got.err, want.Response, err)
			}
			store.Do(m.t.op)
			store.Flush()
			compared++
		}
	}
	if compared < 1000 {
		t.Errorf("only %d members were decidable", compared)
	}
}

// besideCrowd runs a crowd, and meanwhile a transaction every 300 ms. It checks that the crowd stays batched, and
// returns its longest latency.
func besideCrowd(t *testing.T, setUp func(*world), run func(t *testing.T, w *world, i int)) (longest time.Duration) {
	steps := loaded(t, 50*time.Millisecond, func(t *testing.T, w *world) {
		setUp(w)
		var wg sync.WaitGroup
		for i := range 8 {
			wg.Go(func() {
				time.Sleep(time.Duration(i+1) * 300 * time.Millisecond)
				run(t, w, i)
			})
		}
		longest = crowd(t, w, 100, 6)
		wg.Wait()
	})
	if n := steps[pontoonpb.RangeCall_COMMIT]; n > 70 {
		t.Errorf("%d Commits for 600 transactions", n)
	}
	return longest
}

// All ranges of a batch wait for a lease whose range seems healthy. That delays the other members only once.
func TestBatchesBesideStuckLease(t *testing.T) {
	longest := besideCrowd(t, func(w *world) {
		w.intercept = func(ctx context.Context, _ []byte, req, _ proto.Message) (bool, error) {
			if p, ok := req.(*pontoonpb.PrepareRequest); ok && len(p.Attach) > 0 {
				return true, neverAnswer(ctx, nil)
			}
			return false, nil
		}
	}, func(t *testing.T, w *world, i int) {
		txn := putKeys("v", fmt.Sprint("c", i), fmt.Sprint("r", i))
		for _, op := range txn.Success {
			op.GetRequestPut().Lease = 1
		}
		_, _ = execute(t.Context(), w, 1, txn)
	})
	if longest > 2500*time.Millisecond {
		t.Errorf("a transaction without a lease took %v", longest)
	}
}

func TestBatchesBesideLargeSpan(t *testing.T) {
	longest := besideCrowd(t, func(w *world) {
		w.intercept = func(_ context.Context, key []byte, req, _ proto.Message) (bool, error) {
			if p, ok := req.(*pontoonpb.PrepareRequest); ok && lastRange.Contains(key) {
				if p.Observe = nil; p.ObserveBytes == 0 {
					t.Error("the Prepare does not limit the size of the span")
				}
			}
			return false, nil
		}
	}, func(t *testing.T, w *world, i int) {
		txn := putKeys("v", fmt.Sprint("c", i))
		txn.Compare = []*pb.Compare{{Key: []byte("u"), RangeEnd: []byte("v"), TargetUnion: &pb.Compare_Version{}}}
		if resp, err := execute(t.Context(), w, 1, txn); !resp.GetSucceeded() {
			t.Errorf("got %v, %v", resp, err)
		}
	})
	if longest > time.Second {
		t.Errorf("a transaction without a span took %v", longest)
	}
}

// Transactions that wait for a range without a leader hold neither a hot key nor many of the hub's admission slots.
func TestStalledTransactionsHoldNothing(t *testing.T) {
	loaded(t, time.Millisecond, func(t *testing.T, w *world) {
		w.leaderless = lastRange
		s := w.nodes[1].svc
		var wg sync.WaitGroup
		for i := range unbatchedForwardsMax + 50 {
			wg.Go(func() {
				txn := putKeys("v", "hot", fmt.Sprint("z", i))
				if _, err := s.ExecuteForwarded(t.Context(), txn, eval.TxnSpans(txn), 1<<20); !ids.Retryable(err) {
					t.Errorf("error %v, want one without effect", err)
				}
			})
		}
		time.Sleep(1500 * time.Millisecond)
		begun := time.Now()
		if _, err := execute(t.Context(), w, 1, putKeys("v", "hot", "q")); err != nil || time.Since(begun) > 100*time.Millisecond {
			t.Errorf("the hot key took %v: %v", time.Since(begun), err)
		}
		if n := len(s.slots); n > unbatchedForwardsMax+2 {
			t.Errorf("%d admission slots are taken", n)
		}
		wg.Wait()
	})
}

// With far more transactions than can finish in time, those that start still do.
func TestBacklogKeepsGoodput(t *testing.T) {
	threshold.Set("txn.batchWeight", 20*keyWeight)
	defer threshold.Reset()
	loaded(t, time.Millisecond, func(t *testing.T, w *world) {
		delaySteps(w, 100*time.Millisecond, 100*time.Millisecond)
		var succeeded, wasted atomic.Int64
		var wg sync.WaitGroup
		for i := range 1000 { // 50 per second can finish
			time.Sleep(5 * time.Millisecond)
			wg.Go(func() {
				ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
				defer cancel()
				if _, err := execute(ctx, w, 1, putKeys("v", "hot", fmt.Sprint("q", i))); err == nil {
					succeeded.Add(1)
				} else if errors.As(err, new(*ids.AmbiguousError)) {
					wasted.Add(1)
				}
			})
		}
		wg.Wait()
		if succeeded.Load() < 250 || wasted.Load() > 20 {
			t.Errorf("%d transactions succeeded, and %d timed out in flight", succeeded.Load(), wasted.Load())
		}
	})
}

// After a range has stalled for a moment, the transactions on a hot key are soon batched again.
func TestHotKeyAfterStall(t *testing.T) {
	const clients = 100
	steps := loaded(t, 5*time.Millisecond, func(t *testing.T, w *world) {
		from := time.Now().Add(50 * time.Millisecond)
		w.intercept = func(_ context.Context, key []byte, _, _ proto.Message) (bool, error) {
			if lastRange.Contains(key) && time.Now().After(from) {
				time.Sleep(3*time.Second - time.Since(from))
			}
			return false, nil
		}
		var wg sync.WaitGroup
		for i := range clients {
			wg.Go(func() {
				for range 8 {
					if _, err := execute(t.Context(), w, 1, putKeys("v", "hot", "q", fmt.Sprint("z", i))); err != nil {
						t.Error(err)
					}
				}
			})
		}
		wg.Wait()
	})
	if n := steps[pontoonpb.RangeCall_COMMIT]; n > clients/2 || steps[pontoonpb.RangeCall_YIELD] == 0 {
		t.Errorf("want a stall, and then few Commits: %v", steps)
	}
}

// A client that keeps retrying on a stalled range holds up the batches of others only once.
func TestRetriesStallOnce(t *testing.T) {
	stuck := func(w *world) { failPrepares(w, neverAnswer) }
	for name, c := range map[string]struct {
		stall   func(*world)
		timeout time.Duration
		keys    int
	}{
		"no leader":        {func(w *world) { w.leaderless = lastRange }, 800 * time.Millisecond, 100},
		"stuck, impatient": {stuck, 800 * time.Millisecond, 1},
		"stuck, patient":   {stuck, 2500 * time.Millisecond, 1},
	} {
		t.Run(name, func(t *testing.T) {
			threshold.Set("txn.flightsCrowd", 3)
			defer threshold.Reset()
			loaded(t, 50*time.Millisecond, func(t *testing.T, w *world) {
				c.stall(w)
				var wg sync.WaitGroup
				wg.Go(func() {
					for i := range 8 {
						time.Sleep(300 * time.Millisecond)
						ctx, cancel := context.WithTimeout(t.Context(), c.timeout)
						_, _ = execute(ctx, w, 1, putKeys("v", "a", fmt.Sprint("z", i%c.keys)))
						cancel()
					}
				})
				first, later := crowd(t, w, 10, 4), crowd(t, w, 10, 20)
				if first < time.Second || later >= time.Second {
					t.Errorf("other transactions took up to %v at first, and %v later", first, later)
				}
				wg.Wait()
			})
		})
	}
}

// Transactions that are never batched cannot take all of the hub's admission slots either.
func TestUnbatchedForwardsAreLimited(t *testing.T) {
	loaded(t, time.Millisecond, func(t *testing.T, w *world) {
		s, txn := w.nodes[1].svc, putBoth(strings.Repeat("v", memberWeightMax))
		s.unbatched.Store(unbatchedForwardsMax)
		if _, err := s.ExecuteForwarded(t.Context(), txn, eval.TxnSpans(txn), 1<<20); !ids.Retryable(err) {
			t.Errorf("error %v, want one without effect", err)
		}
		if _, err := execute(t.Context(), w, 1, txn); err != nil {
			t.Errorf("the node's own client: %v", err)
		}
		s.unbatched.Store(unbatchedMax)
		if _, err := execute(t.Context(), w, 1, txn); !ids.Retryable(err) {
			t.Errorf("the node's own client, beyond its limit: error %v, want one without effect", err)
		}
	})
}
