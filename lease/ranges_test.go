package lease

import (
	"fmt"
	"math"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// reportExpired adds the expired leases 1 to n, and reports each for its range.
func (w *world) reportExpired(s *Service, n int64) {
	for id := int64(1); id <= n; id++ {
		w.mu.Lock()
		w.leases[id] = &record{name: name{id, 1}, expired: true}
		w.mu.Unlock()
		s.Expired(w.Owner(ids.LeaseKey(id)), id, 1, leaseowner.Owner{})
	}
}

type meteredWorld struct {
	*world
	meter pace.Meter
}

func (w *meteredWorld) Pace() *pace.Meter { return &w.meter }

// TestRatePerRange: each range expires at the full rate, unless the node's CPUs are saturated.
func TestRatePerRange(t *testing.T) {
	for use, want := range map[float64]int{0: 400, 1: 100} {
		synctest.Test(t, func(t *testing.T) {
			w := &meteredWorld{world: newWorld(t, []int64{1001, 2001, 3001})}
			w.meter.Adjust(use, time.Millisecond)
			s, err := newService(Config{RevokeRate: 100}, w, w)
			if err != nil {
				t.Fatal(err)
			}
			defer s.Close()
			w.reportExpired(s, 4000)
			pass(5 * time.Second)
			if rate := w.count(pontoonpb.RangeCall_MARK_LEASE) / 5; rate < want*9/10 || rate > want*11/10 {
				t.Errorf("CPU use %v: %d a second, want %d", use, rate, want)
			}
		})
	}
}

// TestExpiredQueueAbandoned: the backlog of an unavailable range is dropped, and accepted again later.
func TestExpiredQueueAbandoned(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, nil)
		s := w.service(t, Config{})
		w.fail = func(call) error { return &ids.UnavailableError{Reason: "no leader"} }
		w.reportExpired(s, 1000)
		pass(time.Second)
		if n := w.count(pontoonpb.RangeCall_MARK_LEASE); n > 100 {
			t.Errorf("%d calls to an unavailable range", n)
		}
		w.fail = nil
		w.reportExpired(s, 1000)
		if pass(time.Second); len(w.leases) != 0 || len(s.ends.queues) != 0 {
			t.Errorf("%d leases and %d queues are left", len(w.leases), len(s.ends.queues))
		}
	})
}

// TestGeneratedIDs: IDs spread evenly over the ranges, but consecutive ones rarely change the range.
func TestGeneratedIDs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const ranges, count = 4, 1000 * runLength
		var g generator
		var perRange [ranges]int
		changes, last := 0, int64(0)
		for range count {
			id := g.next(func(int64) bool { return false })
			if id <= 0 {
				t.Fatalf("generated %d", id)
			}
			i := id / (math.MaxInt64/ranges + 1)
			if perRange[i]++; i != last {
				changes, last = changes+1, i
			}
		}
		for _, n := range perRange {
			if n < count/ranges*2/3 || changes > count/runLength {
				t.Fatalf("IDs per range: %v, with %d changes of range", perRange, changes)
			}
		}
	})
}

// TestExpiryTakesTurns: a lease does not wait for the backlog of another namespace, even if that has many users and
// fills the queue.
func TestExpiryTakesTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, nil)
		s := w.service(t, Config{RevokeRate: 100})
		w.leases[1] = &record{name: name{1, 1}, expired: true}
		for id := range int64(expiredMax + 1000) {
			s.Expired(2, 2+id, 1, leaseowner.Owner{User: fmt.Sprint(id % 1000), Namespace: "/blue/"})
		}
		s.Expired(2, 1, 1, leaseowner.Owner{User: "green"})
		pass(500 * time.Millisecond)
		w.mu.Lock()
		defer w.mu.Unlock()
		if len(w.leases) != 0 {
			t.Error("the other tenant's lease still exists")
		}
	})
}
