package inflight

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
)

// A batch is a Txn that compares and puts 128 values of 10 KB.
const batchBytes, batchCost = 128 * 10_000, 2*128 + 128*10_000/4096

// burst sends one batch from each caller, through the gates in turn, and counts the results.
func (w *world) burst(ctx context.Context, callers int, key Lane, latency func() time.Duration) map[error]int {
	ctx, key.Kind = context.WithValue(ctx, clientKey{}, ""), Write|Large
	send := func(g *Gate) error {
		ticket, err := g.Admit(ctx, batchCost, batchBytes, func() Lane { return key })
		if err != nil {
			return err
		}
		grant, ok := g.cfg.Memory.TakeNow(budget.Writes, 4*batchBytes)
		if !ok {
			err = errNoMemory
		} else if d := latency(); !clock.Sleep(ctx, min(d, waitMax)) || d >= waitMax {
			err = context.DeadlineExceeded
		}
		grant.Done()
		ticket.Done(err)
		return err
	}
	errs := make([]error, callers)
	var wg sync.WaitGroup
	for i := range callers {
		wg.Go(func() { errs[i] = send(w.gates[i%len(w.gates)]) })
	}
	wg.Wait()
	counts := map[error]int{}
	for _, err := range errs {
		counts[err]++
	}
	return counts
}

var errNoMemory = errors.New("admitted without memory")

// TestBurstOfBatchesIsServed: six nodes get many times the work that fits into a request's timeout.
func TestBurstOfBatchesIsServed(t *testing.T) {
	for _, tc := range []struct {
		scattered bool
		each      time.Duration
	}{{false, 100 * time.Millisecond}, {false, 500 * time.Millisecond}, {true, 100 * time.Millisecond}, {true, 750 * time.Millisecond}} {
		for _, callers := range []int{30, 100, 200} {
			t.Run(fmt.Sprintf("scattered=%v/each=%v/callers=%d", tc.scattered, tc.each, callers), func(t *testing.T) {
				simulate(t, func(t *testing.T, w *world) {
					for range 6 {
						w.gate(0)
					}
					began, work := time.Now(), time.Duration(callers)*tc.each
					got := w.burst(w.ctx, callers, Lane{Scattered: tc.scattered}, serial(tc.each))
					if took := time.Since(began); got[nil] != callers || took > work*11/10 {
						t.Errorf("results after %v, for %v of work: %v", took, work, got)
					}
				})
			})
		}
	}
}

// TestBatchesSurviveSlowdown: the windows must leave room for a flush or a leader transfer.
func TestBatchesSurviveSlowdown(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		for range 6 {
			w.gate(0)
		}
		began, server := time.Now(), serial(200*time.Millisecond)
		got := w.burst(w.ctx, 200, Lane{Scattered: true}, func() time.Duration {
			if time.Since(began) > 20*time.Second { // three times the work
				server()
				server()
			}
			return server()
		})
		if got[nil] != 200 {
			t.Errorf("results: %v", got)
		}
	})
}

// TestDistantBatchesOverlap: without a bottleneck, the window still grows.
func TestDistantBatchesOverlap(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.gate(0)
		const latency = 100 * time.Millisecond
		began := time.Now()
		if got := w.burst(w.ctx, 200, Lane{}, fixed(latency)); got[nil] != 200 || time.Since(began) > 20*latency {
			t.Errorf("results after %v: %v", time.Since(began), got)
		}
	})
}

// TestBatchesWaitForMemory: their latency alone would let the window outgrow the free memory.
func TestBatchesWaitForMemory(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		g := w.gate(256 << 20)
		g.cfg.WriteBytes = 16 << 10
		lists := g.cfg.Memory.Hold(budget.Lists, budget.Flow{}, 150<<20)
		defer lists.Done()
		if got := w.burst(w.ctx, 50, Lane{}, fixed(target/50)); got[nil] != 50 {
			t.Errorf("results: %v", got)
		}
	})
}

func TestBatchesAreRejectedInTime(t *testing.T) {
	for name, tc := range map[string]struct{ latency, timeout, within time.Duration }{
		"before the deadline": {time.Second, 20 * time.Second, 19 * time.Second},
		"without progress":    {time.Hour, time.Hour, 3 * waitMax},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				w.gate(0)
				ctx, cancel := context.WithTimeout(w.ctx, tc.timeout)
				defer cancel()
				began := time.Now()
				if got := w.burst(ctx, 50, Lane{}, fixed(tc.latency)); got[ErrLate] < 30 || time.Since(began) > tc.within {
					t.Errorf("results after %v: %v", time.Since(began), got)
				}
			})
		})
	}
}
