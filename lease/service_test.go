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

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

func grant(t *testing.T, s *Service, id, ttl int64) Granted {
	t.Helper()
	g, err := s.Grant(t.Context(), id, ttl)
	if err != nil {
		t.Fatal(err)
	}
	return g
}

func TestGrant(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, nil)
		s := w.service(t, Config{})
		for _, c := range []struct{ ttl, want int64 }{{60, 60}, {2, 2}, {1, 2}, {0, 2}, {-5, 2}, {ttlMax, ttlMax}} {
			g := grant(t, s, 0, c.ttl)
			if g.TTL != c.want || g.ID <= 0 || g.Revision != 1 {
				t.Errorf("ttl %d: granted %+v", c.ttl, g)
			}
		}
		if _, err := s.Grant(t.Context(), 1, ttlMax+1); err != rpctypes.ErrGRPCLeaseTTLTooLarge {
			t.Errorf("a ttl too long: %v", err)
		}
		if g := grant(t, s, -7, 5); g.ID != -7 {
			t.Errorf("granted %+v", g)
		}
		if _, err := s.Grant(t.Context(), -7, 5); err != rpctypes.ErrGRPCLeaseExist {
			t.Errorf("granted twice: %v", err)
		}
		long := w.service(t, Config{ElectionTimeout: 5 * time.Second})
		if g := grant(t, long, 0, 1); g.TTL != 8 {
			t.Errorf("7.5 s make %d s", g.TTL)
		}
	})
}

func TestTimeToLiveAndList(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, []int64{0, 500}, "g", "m")
		s := w.service(t, Config{})
		var want []int64
		for id := int64(-3); id < 1200; id += 3 {
			if id != 0 {
				grant(t, s, id, 10)
				want = append(want, id)
			}
		}
		got, _, err := s.Leases(t.Context())
		if err != nil || !slices.Equal(got, want) {
			t.Fatalf("%d leases, not %d: %v", len(got), len(want), err)
		}
		all, err := s.Grants(t.Context())
		wrong := func(g Granted) bool { return g.TTL != 10 || !slices.Contains(want, g.ID) }
		if err != nil || len(all) != len(want) || slices.ContainsFunc(all, wrong) {
			t.Errorf("%d leases with their times to live: %v", len(all), err)
		}
		for _, k := range []string{"z", "a", "m", "b"} {
			w.attach(k, 3)
		}
		w.attach("other", 6)
		w.leases[3].spans = append(w.leases[3].spans, ids.UserSpace) // as it was before the range was split
		st, err := s.TimeToLive(t.Context(), 3, true)
		if err != nil || !st.Exists || st.GrantedTTL != 10 || st.Remaining != 9999*time.Millisecond ||
			fmt.Sprintf("%s", st.Keys) != "[a b m z]" {
			t.Errorf("%+v: %v", st, err)
		}
		if st, err = s.TimeToLive(t.Context(), 3, false); err != nil || st.Keys != nil {
			t.Errorf("keys that nobody asked for: %+v, %v", st, err)
		}
		if st, err = s.TimeToLive(t.Context(), 1, true); err != nil || st.Exists {
			t.Errorf("an unknown lease: %+v, %v", st, err)
		}
	})
}

// TestPages: more leases than a range names at once are all listed, each once.
func TestPages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, nil)
		s := w.service(t, Config{})
		const n = 2*listPage + 5
		for id := int64(1); id <= n; id++ {
			w.leases[id] = &record{name: name{id, 1}}
		}
		got, _, err := s.Leases(t.Context())
		if err != nil || len(got) != n || !slices.IsSorted(got) || len(slices.Compact(got)) != n {
			t.Errorf("%d leases: %v", len(got), err)
		}
		if calls := w.count(pontoonpb.RangeCall_LIST_LEASES); calls != 3 {
			t.Errorf("%d calls", calls)
		}
	})
}

// pass lets time pass, and everything finish that is due by then.
func pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// results collects the answers to renewals.
type results struct {
	mu  sync.Mutex
	ttl map[int64]int64
	err map[int64]error
}

func (r *results) renew(s *Service, id int64) {
	s.KeepAlive(id, func(ttl int64, err error) {
		r.mu.Lock()
		defer r.mu.Unlock()
		if _, twice := r.ttl[id]; twice {
			panic("answered twice")
		}
		r.ttl[id], r.err[id] = ttl, err
	})
}

// of returns the answer to the renewal of a lease, and whether there is one.
func (r *results) of(id int64) (ttl int64, answered bool, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	ttl, answered = r.ttl[id]
	return ttl, answered, r.err[id]
}

func newResults() *results { return &results{ttl: map[int64]int64{}, err: map[int64]error{}} }

// TestRenewalsShareCalls: thousands of renewals at once need few calls, even if the records are in several
// ranges that the node does not know.
func TestRenewalsShareCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, []int64{1000, 2000})
		s := w.service(t, Config{})
		for id := range int64(3000) {
			w.leases[id] = &record{name: name{id, 1}, ttl: 5}
		}
		r := newResults()
		for id := range int64(3001) {
			r.renew(s, id)
		}
		pass(time.Second)
		for id := range int64(3000) {
			if r.ttl[id] != 5 || r.err[id] != nil {
				t.Fatalf("lease %d: %d, %v", id, r.ttl[id], r.err[id])
			}
		}
		if ttl, ok := r.ttl[3000]; !ok || ttl != 0 || r.err[3000] != nil {
			t.Errorf("an unknown lease: %d, %v", ttl, r.err[3000])
		}
		if calls := w.count(pontoonpb.RangeCall_RENEW_LEASES); calls > 3*2*renewInFlight {
			t.Errorf("%d calls", calls)
		}
	})
}

// TestRenewalsFindTheirRange: the records of leases have moved to another range, and the node does not know
// it yet.
func TestRenewalsFindTheirRange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, []int64{10})
		s := w.service(t, Config{})
		for id := range int64(20) {
			w.leases[id] = &record{name: name{id, 1}, ttl: 5}
		}
		stale := &staleOwner{world: w}
		s.records = stale
		r := newResults()
		for id := range int64(20) {
			r.renew(s, id)
		}
		pass(time.Second)
		for id := range int64(20) {
			if r.ttl[id] != 5 || r.err[id] != nil {
				t.Errorf("lease %d: %d, %v", id, r.ttl[id], r.err[id])
			}
		}
	})
}

// staleOwner places all records in one range, until the first refusal.
type staleOwner struct {
	*world
	learnt bool
	mu     sync.Mutex
}

func (o *staleOwner) Owner(key []byte) ids.RangeID {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.learnt {
		return 99
	}
	return o.world.Owner(key)
}

func (o *staleOwner) Step(ctx context.Context, key []byte, kind pontoonpb.RangeCall_Kind, req, reply protoMessage, again bool) error {
	err := o.world.Step(ctx, key, kind, req, reply, again)
	if _, ok := errors.AsType[*ids.WrongRangeError](err); ok {
		o.mu.Lock()
		o.learnt = true
		o.mu.Unlock()
	}
	return err
}

// TestRenewWhileRevoking: the renewal of a lease that is being revoked is answered when it is gone, with 0.
func TestRenewWhileRevoking(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, nil)
		s := w.service(t, Config{})
		grant(t, s, 1, 5)
		w.leases[1].revoking = true
		grant(t, s, 2, 5)
		w.leases[2].revoking = true
		r := newResults()
		r.renew(s, 1)
		r.renew(s, 2)
		pass(3 * time.Second)
		if len(r.ttl) != 0 {
			t.Fatalf("answered while it is being revoked: %v", r.ttl)
		}
		w.mu.Lock()
		delete(w.leases, 1)
		w.mu.Unlock()
		pass(revokingBackoff.Max + 10*time.Millisecond)
		if ttl, ok, err := r.of(1); !ok || ttl != 0 || err != nil {
			t.Errorf("gone: %v, %d, %v", ok, ttl, err)
		}
		pass(5 * time.Second)
		if _, _, err := r.of(2); err == nil {
			t.Error("its time is up: no error")
		}
		if calls := w.count(pontoonpb.RangeCall_RENEW_LEASES); calls > 150 {
			t.Errorf("%d calls in 8 s", calls)
		}
	})
}

// TestRenewErrors: errors of a range's leader reach the caller, and Close answers all renewals.
func TestRenewErrors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, nil)
		s := w.service(t, Config{})
		w.fail = func(call) error { return &ids.UnavailableError{Reason: "x"} }
		r := newResults()
		r.renew(s, 1)
		pass(time.Second)
		if !ids.Retryable(r.err[1]) {
			t.Errorf("%v", r.err[1])
		}
		w.delay = time.Hour
		for id := int64(2); id < 1000; id++ {
			r.renew(s, id)
		}
		pass(time.Millisecond)
		_ = s.Close()
		r.renew(s, 1000)
		for id := int64(2); id <= 1000; id++ {
			if r.err[id] == nil {
				t.Fatalf("lease %d: no error", id)
			}
		}
	})
}

func TestRegister(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, nil)
		s := w.service(t, Config{})
		grant(t, s, 1, 5)
		type answer struct {
			state pontoonpb.LeaseState
			inc   uint64
			err   error
		}
		ask := func(id int64) (a answer) {
			ch := make(chan answer, 1)
			s.Register(id, ids.UserSpace, func(st pontoonpb.LeaseState, inc uint64, err error) { ch <- answer{st, inc, err} })
			return <-ch
		}
		if a := ask(1); a != (answer{pontoonpb.LeaseState_LEASE_ALIVE, w.leases[1].incarnation, nil}) {
			t.Errorf("%+v", a)
		}
		if len(w.leases[1].spans) != 1 {
			t.Error("the span was not entered")
		}
		if a := ask(2); a != (answer{}) {
			t.Errorf("unknown: %+v", a)
		}
		w.leases[1].revoking = true
		if a := ask(1); a.state != pontoonpb.LeaseState_LEASE_REVOKING {
			t.Errorf("%+v", a)
		}
		// The questions that are under way are bounded; the others fail at once.
		var mu sync.Mutex
		refused, answered := 0, 0
		for range writesMax + 10 {
			s.Register(1, ids.UserSpace, func(_ pontoonpb.LeaseState, _ uint64, err error) {
				mu.Lock()
				defer mu.Unlock()
				if err != nil {
					refused++
				} else {
					answered++
				}
			})
		}
		pass(time.Second)
		if refused != 10 || answered != writesMax {
			t.Errorf("%d refused, %d answered", refused, answered)
		}
		_ = s.Close()
		if a := ask(1); a.err == nil {
			t.Error("closed, and no error")
		}
	})
}
