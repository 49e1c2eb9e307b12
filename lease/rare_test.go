package lease

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// TestExpireBesideStuck: leases with keys in a range that has no leader do not keep others from being
// revoked.
func TestExpireBesideStuck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, nil)
		s := w.service(t, Config{})
		const stuck = 500
		w.revoke = func(n name) error {
			if n.id <= stuck {
				return &ids.UnavailableError{Reason: "no leader"}
			}
			return nil
		}
		for id := int64(1); id <= stuck+1; id++ {
			w.leases[id] = &record{name: name{id, uint64(id)}, expired: true}
			w.attach(strings.Repeat("k", int(id)), id)
			s.Expired(2, id, uint64(id), leaseowner.Owner{})
		}
		pass(5 * time.Second)
		w.mu.Lock()
		left := len(w.leases)
		w.revoke = nil
		w.mu.Unlock()
		if left != stuck {
			t.Errorf("%d leases are left, and %d could not be revoked", left, stuck)
		}
		pass(time.Minute)
		if len(w.leases) != 0 || len(s.ends.slots) != 0 || len(s.ends.slow) != 0 {
			t.Errorf("left: %d leases, %d and %d tokens", len(w.leases), len(s.ends.slots), len(s.ends.slow))
		}
	})
}

// TestGoneWithItsKeys: a client that has seen that the keys of a lease are deleted finds that the lease does
// not exist any more.
func TestGoneWithItsKeys(t *testing.T) {
	for _, ask := range []struct {
		name string
		gone func(ctx context.Context, s *Service) (bool, error)
	}{
		{"time to live", func(ctx context.Context, s *Service) (bool, error) {
			st, err := s.TimeToLive(ctx, 1, true)
			return !st.Exists, err
		}},
		{"grant", func(ctx context.Context, s *Service) (bool, error) {
			g, err := s.Grant(ctx, 1, 5)
			return g.ID == 1, err
		}},
	} {
		t.Run(ask.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t, nil)
				s := w.service(t, Config{})
				grant(t, s, 1, 5)
				w.attach("a", 1)
				w.leases[1].expired = true
				w.fail = func(c call) error { // the record goes a little later
					if c.kind == pontoonpb.RangeCall_DROP_LEASE {
						return &ids.UnavailableError{Reason: "the leader moves"}
					}
					return nil
				}
				s.Expired(2, 1, w.leases[1].incarnation, leaseowner.Owner{})
				pass(50 * time.Millisecond)
				if len(w.keys) != 0 || len(w.leases) != 1 {
					t.Fatalf("keys %v, leases %v", w.keys, w.leases)
				}
				time.AfterFunc(100*time.Millisecond, func() {
					w.mu.Lock()
					defer w.mu.Unlock()
					delete(w.leases, 1)
				})
				if gone, err := ask.gone(t.Context(), s); !gone || err != nil {
					t.Errorf("gone: %v, %v", gone, err)
				}
			})
		})
	}
}
