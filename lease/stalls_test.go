package lease

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

// outage is a world in which requests for a span get no response until a time, and are slow afterwards.
type outage struct {
	*world
	span     ids.Span
	until    time.Time
	latency  time.Duration
	revoking atomic.Int64
}

func (o *outage) service(t *testing.T, cfg Config) *Service {
	s, err := newService(cfg, o, o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })
	return s
}

func (o *outage) wait(ctx context.Context) bool {
	return clock.Sleep(ctx, max(time.Until(o.until), o.latency))
}

func (o *outage) Step(ctx context.Context, key []byte, kind pontoonpb.RangeCall_Kind, req, reply proto.Message, again bool) error {
	if o.span.Contains(key) && !o.wait(ctx) {
		return ctx.Err()
	}
	return o.world.Step(ctx, key, kind, req, reply, again)
}

func (o *outage) Revoke(ctx context.Context, id int64, inc uint64, spans []ids.Span) (ids.Revision, int64, error) {
	o.revoking.Add(1)
	defer o.revoking.Add(-1)
	if slices.ContainsFunc(spans, o.span.Overlaps) && !o.wait(ctx) {
		return 0, 0, ctx.Err()
	}
	return o.world.Revoke(ctx, id, inc, spans)
}

// expire adds an expired lease with a key under each prefix, and reports it.
func (w *world) expire(s *Service, id int64, prefixes ...string) {
	w.mu.Lock()
	w.leases[id] = &record{name: name{id, 1}, expired: true}
	w.mu.Unlock()
	for _, p := range prefixes {
		w.attach(fmt.Sprint(p, id), id)
	}
	s.Expired(w.Owner(ids.LeaseKey(id)), id, 1, leaseowner.Owner{})
}

func (w *world) leasesLeft() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.leases)
}

// TestStalledRangeHoldsNoSlots: revocations that wait for one range do not delay a healthy range, even if they have keys
// there too. They complete when the range returns.
func TestStalledRangeHoldsNoSlots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		stuck := slowMax.Get() + 400
		w := &outage{world: newWorld(t, nil, "m"), span: ids.UserSpan([]byte("m"), []byte{0}), until: time.Now().Add(time.Minute)}
		var audited atomic.Int64
		s := w.service(t, Config{Expired: func(_ int64, _ ids.Revision, err error) {
			if err == nil {
				audited.Add(1)
			}
		}})
		for id := range int64(stuck) {
			w.expire(s, id+1, "a", "z")
		}
		w.expire(s, int64(stuck)+1, "a")
		if pass(2 * time.Second); w.leasesLeft() != stuck {
			t.Error("the lease of the healthy range has not expired")
		}
		grant(t, s, -1, 600)
		w.attach("z", -1)
		revoked := make(chan error, 1)
		go func() { _, err := s.Revoke(t.Context(), -1); revoked <- err }()
		if pass(10 * time.Second); w.revoking.Load() > 0 {
			t.Errorf("%d transactions wait for the range", w.revoking.Load())
		}
		pass(time.Minute)
		if err := <-revoked; err != nil || w.leasesLeft() > 0 || audited.Load() != int64(stuck)+1 {
			t.Errorf("revoke: %v; %d leases are left, and %d expiries were reported", err, w.leasesLeft(), audited.Load())
		}
	})
}

// TestSlowRangeMakesProgress: leases expire in a range whose probes are always late.
func TestSlowRangeMakesProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := &outage{world: newWorld(t, nil), span: ids.UserSpace, latency: 3 * time.Second}
		s := w.service(t, Config{})
		for id := range int64(500) {
			w.expire(s, id+1, "a")
		}
		if pass(time.Minute); w.leasesLeft() > 0 {
			t.Errorf("%d leases are left", w.leasesLeft())
		}
	})
}

// TestLimitsArePerLeaseRange: the renewals and registrations of an unavailable lease range crowd out no others.
func TestLimitsArePerLeaseRange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := &outage{world: newWorld(t, []int64{10}), span: ids.LeaseRecordSpan(10), until: time.Now().Add(time.Hour)}
		s := w.service(t, Config{})
		for range renewalsMax {
			s.KeepAlive(10, func(int64, error) {})
		}
		for range writesMax {
			s.Register(10, ids.UserSpace, func(pontoonpb.LeaseState, uint64, error) {})
		}
		results := make(chan error, 2)
		s.KeepAlive(1, func(_ int64, err error) { results <- err })
		s.Register(1, ids.UserSpace, func(_ pontoonpb.LeaseState, _ uint64, err error) { results <- err })
		for range 2 {
			if err := <-results; err != nil {
				t.Error(err)
			}
		}
	})
}
