package lease

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

type protoMessage = proto.Message

// awaitDrop waits for the removal of a lease's record, which follows the response to its revocation.
func awaitDrop() { pass(time.Second) }

func TestRevoke(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, nil, "m")
		s := w.service(t, Config{})
		grant(t, s, 1, 5)
		w.attach("a", 1)
		w.attach("z", 1)
		rev, err := s.Revoke(t.Context(), 1)
		if err != nil || rev != 2 || len(w.keys) != 0 {
			t.Errorf("revision %d, %v; left are %v", rev, err, w.keys)
		}
		awaitDrop()
		if len(w.leases) != 0 {
			t.Errorf("left are %v", w.leases)
		}
		if _, err := s.Revoke(t.Context(), 1); err != rpctypes.ErrGRPCLeaseNotFound {
			t.Errorf("twice: %v", err)
		}
		grant(t, s, 2, 5)
		if rev, err := s.Revoke(t.Context(), 2); err != nil || rev != 2 || len(w.begun) != 1 {
			t.Errorf("without keys: revision %d, %v, %d transactions", rev, err, len(w.begun))
		}
	})
}

// TestRevokeTwiceAtOnce: two clients revoke a lease. One succeeds. The other is told that the lease is gone,
// and not before it is.
func TestRevokeTwiceAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, nil)
		s := w.service(t, Config{})
		other := w.service(t, Config{}) // on another node
		for _, nodes := range [][2]*Service{{s, s}, {s, other}} {
			grant(t, s, 1, 5)
			w.attach("a", 1)
			var mu sync.Mutex
			var errs []error
			var wg sync.WaitGroup
			for i := range nodes {
				wg.Go(func() {
					time.Sleep(time.Duration(i) * time.Millisecond / 2)
					_, err := nodes[i].Revoke(t.Context(), 1)
					mu.Lock()
					defer mu.Unlock()
					errs = append(errs, err)
					w.mu.Lock()
					defer w.mu.Unlock()
					if l := w.leases[1]; l != nil && !l.revoking || len(w.keys) != 0 {
						t.Error("it is not gone")
					}
				})
			}
			wg.Wait()
			awaitDrop()
			if !slices.Contains(errs, nil) || !slices.Contains(errs, rpctypes.ErrGRPCLeaseNotFound) {
				t.Errorf("%v", errs)
			}
			if len(w.ended) != 1 {
				t.Errorf("deleted at %v", w.ended)
			}
			clear(w.ended)
		}
	})
}

// TestRevokeLost: the answer to a mark gets lost. If the lease is gone then, it is not known whether this
// request has ended it. If its record is still there, the request goes on.
func TestRevokeLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, nil)
		s := w.service(t, Config{})
		lost := &ids.AmbiguousError{Reason: "lost"}
		w.lose = func(c call) error {
			if c.kind == pontoonpb.RangeCall_MARK_LEASE && !c.again {
				return lost
			}
			return nil
		}
		grant(t, s, 1, 5)
		w.attach("a", 1)
		rev, err := s.Revoke(t.Context(), 1)
		awaitDrop()
		if err != nil || rev != 2 || len(w.leases) != 0 {
			t.Errorf("%d, %v", rev, err)
		}
		if _, err := s.Revoke(t.Context(), 1); !errors.Is(err, lost) {
			t.Errorf("gone: %v", err)
		}
	})
}

// TestRevokeOutlivesItsClient: a marked lease is ended, even if no client waits for it any more, and through
// failures.
func TestRevokeOutlivesItsClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, nil)
		s := w.service(t, Config{})
		grant(t, s, 1, 5)
		w.attach("a", 1)
		fails := 5
		w.revoke = func(name) error {
			if fails--; fails >= 0 {
				return &ids.UnavailableError{Reason: "no leader"}
			}
			return nil
		}
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Millisecond)
		defer cancel()
		_, err := s.Revoke(ctx, 1)
		if _, ok := errors.AsType[*ids.AmbiguousError](err); !ok {
			t.Errorf("%v", err)
		}
		pass(5 * time.Second)
		if len(w.leases) != 0 || len(w.keys) != 0 {
			t.Errorf("left: %v, %v", w.leases, w.keys)
		}
	})
}

// TestExpire: an expired lease goes, however often it is reported. A lease that was kept alive meanwhile, or
// granted again, stays.
func TestExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, nil)
		reported := map[int64][]error{}
		s := w.service(t, Config{Expired: func(id int64, at ids.Revision, err error) {
			if reported[id] = append(reported[id], err); err == nil && at == 0 {
				t.Errorf("lease %d was revoked at no revision", id)
			}
		}})
		for id := int64(1); id <= 3; id++ {
			grant(t, s, id, 5)
			w.attach(string(rune('a'+id)), id)
		}
		w.leases[1].expired = true
		w.leases[3].expired = true
		for range 10 {
			s.Expired(2, 1, w.leases[1].incarnation, leaseowner.Owner{})
			s.Expired(2, 2, w.leases[2].incarnation, leaseowner.Owner{})
			s.Expired(2, 3, w.leases[3].incarnation+1, leaseowner.Owner{})
		}
		pass(time.Second)
		if w.leases[1] != nil || w.leases[2] == nil || w.leases[3] == nil || len(w.keys) != 2 {
			t.Errorf("left: %v, %v", w.leases, w.keys)
		}
		if n := w.count(pontoonpb.RangeCall_MARK_LEASE); n != 3 {
			t.Errorf("%d marks", n)
		}
		// What has failed is tried again at the next report.
		w.fail = func(c call) error {
			if c.kind == pontoonpb.RangeCall_DROP_LEASE {
				return &ids.UnavailableError{Reason: "x"}
			}
			return nil
		}
		s.Expired(2, 3, w.leases[3].incarnation, leaseowner.Owner{})
		pass(time.Second)
		if w.leases[3] == nil || len(w.keys) != 1 {
			t.Fatalf("left: %v, %v", w.leases, w.keys)
		}
		w.fail = nil
		s.Expired(2, 3, w.leases[3].incarnation, leaseowner.Owner{})
		pass(time.Second)
		if w.leases[3] != nil || len(s.ends.known) != 0 || len(s.ends.flights) != 0 {
			t.Errorf("left: %v; %v, %v", w.leases, s.ends.known, s.ends.flights)
		}
		if r := fmt.Sprint(reported); r != "map[1:[<nil>] 3:[<nil>]]" {
			t.Errorf("reported: %v; want each lease once, when its keys are deleted", r)
		}
	})
}

// TestStorm: many leases expire at once. They are revoked oldest first, at the configured rate and
// concurrency. A client's own revocation does not wait behind them.
func TestStorm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, nil)
		s := w.service(t, Config{RevokeRate: 1000, RevokeConcurrency: 8})
		const n = 5000
		for id := int64(1); id <= n; id++ {
			w.leases[id] = &record{name: name{id, uint64(id)}, expired: true}
			w.attach(string(rune(id)), id)
		}
		begun := time.Now()
		for id := int64(1); id <= n; id++ {
			s.Expired(2, id, uint64(id), leaseowner.Owner{})
		}
		pass(2 * time.Second)
		grant(t, s, n+1, 5)
		asked := time.Now()
		if _, err := s.Revoke(t.Context(), n+1); err != nil {
			t.Error(err)
		}
		if took := time.Since(asked); took > 50*time.Millisecond {
			t.Errorf("a client's revocation took %v", took)
		}
		w.mu.Lock()
		left := len(w.leases)
		least := int64(n)
		for id := range w.leases {
			least = min(least, id)
		}
		w.mu.Unlock()
		// A revocation takes 12 ms, so that eight at once make 666 a second.
		if done := n - left; done < 1000 || done > 1500 || least < int64(done)-8 {
			t.Errorf("after %v %d are revoked, the least left is %d", time.Since(begun), done, least)
		}
		pass(20 * time.Second)
		if len(w.leases) != 0 || len(w.keys) != 0 || w.most > 8 {
			t.Errorf("left: %d leases, %d keys; %d at once", len(w.leases), len(w.keys), w.most)
		}
	})
}

// TestRate: if many revocations may run at once, the rate limits them.
func TestRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, nil)
		s := w.service(t, Config{RevokeRate: 100, RevokeConcurrency: 1000})
		time.Sleep(time.Hour) // a long quiet is no reason for a long burst
		for id := int64(1); id <= 1000; id++ {
			w.leases[id] = &record{name: name{id, uint64(id)}, expired: true}
			w.attach(string(rune(id)), id)
			s.Expired(2, id, uint64(id), leaseowner.Owner{})
		}
		pass(5 * time.Second)
		w.mu.Lock()
		defer w.mu.Unlock()
		if n := len(w.begun); n < 480 || n > 500+burstMax {
			t.Errorf("%d in 5 s", n)
		}
	})
}
