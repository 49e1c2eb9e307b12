package keepalive

import (
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

type response = pb.LeaseKeepAliveResponse

// TestResponses: each request gets one response, from a renewal that started no earlier. Only late renewals are overtaken.
func TestResponses(t *testing.T) {
	for seed := range uint64(40) {
		synctest.Test(t, func(t *testing.T) {
			slowest := lateAfter * time.Duration(1+seed%2*4)
			q := NewQueue(nil, func(id int64, done func(*response, error)) {
				started := time.Now().UnixNano()
				delay := rand.New(rand.NewPCG(seed, uint64(started))).Int64N(int64(slowest))
				time.AfterFunc(time.Duration(delay), func() { done(&response{ID: id, TTL: started}, nil) })
			})
			var asked []*response
			go func() {
				defer q.CloseSend()
				rng := rand.New(rand.NewPCG(seed, 0))
				for range 300 {
					id := rng.Int64N(6)
					asked = append(asked, &response{ID: id, TTL: time.Now().UnixNano()})
					_ = q.Add(t.Context(), id)
					time.Sleep(time.Duration(rng.IntN(60)) * time.Millisecond)
				}
			}()
			var got []*response
			if err := q.Respond(t.Context(), func(r *response) error { got = append(got, r); return nil }); err != nil {
				t.Fatal(err)
			}
			for _, r := range got {
				i := slices.IndexFunc(asked, func(a *response) bool { return a.ID == r.ID })
				if i < 0 || r.TTL < asked[i].TTL || i > 0 && slowest == lateAfter {
					t.Fatalf("seed %d: response %v is for open request %d", seed, r, i)
				}
				asked = slices.Delete(asked, i, i+1)
			}
			if len(asked)+len(q.newest) > 0 {
				t.Errorf("seed %d: %d requests and %d leases are left", seed, len(asked), len(q.newest))
			}
		})
	}
}

// TestStuckRenewals: many windows of stuck leases, and their repetitions, do not hold up a healthy lease.
func TestStuckRenewals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const healthy = 8 * window
		var started, sent atomic.Int64
		q := NewQueue(nil, func(id int64, done func(*response, error)) {
			if started.Add(1); id == healthy {
				done(&response{ID: id}, nil)
			}
		})
		go func() { _ = q.Respond(t.Context(), func(*response) error { sent.Add(1); return nil }) }()
		for round := int64(1); round <= 10; round++ {
			deadline := time.Now().Add(3 * lateAfter)
			for id := range int64(healthy + 1) {
				_ = q.Add(t.Context(), id)
			}
			time.Sleep(time.Until(deadline))
			if sent.Load() != round || started.Load() != healthy+round {
				t.Fatalf("round %d: %d responses, %d renewals", round, sent.Load(), started.Load())
			}
		}
	})
}

// TestChecksOfOneRange: stuck checks queue up, and do not hold up those of another range.
func TestChecksOfOneRange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, stuck := NewChecks(), make(chan struct{})
		var started atomic.Int64
		for range checksMax + 10 {
			c.Run(2, func() { started.Add(1); <-stuck })
		}
		if synctest.Wait(); started.Load() != checksMax {
			t.Errorf("%d checks run at once", started.Load())
		}
		c.Run(3, func() { close(stuck) })
		if c.Close(); started.Load() != checksMax+10 || len(c.lanes) > 0 {
			t.Errorf("%d checks have run, and %d lanes are left", started.Load(), len(c.lanes))
		}
	})
}
