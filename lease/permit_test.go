package lease

import (
	"errors"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

var errRefused = errors.New("refused")

// within is the check of a client with permission for some keys.
func within(key, end string) func(ids.Span) error {
	may := ids.UserSpan([]byte(key), []byte(end))
	if key == "\x00" {
		may.Start = ids.UserSpace.Start
	}
	return func(keys ids.Span) error {
		if !may.Covers(keys) {
			return errRefused
		}
		return nil
	}
}

// TestPermitted: keys are listed only in spans for which the client does not have permission as a whole.
func TestPermitted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, nil, "g", "m")
		s := w.service(t, Config{})
		grant(t, s, 1, 60)
		w.attach("b", 1)
		w.attach("h", 1) // so the record names ["", g) and [g, m)
		for _, test := range []struct {
			id       int64
			key, end string
			want     error
			lists    int
		}{
			{1, "\x00", "\x00", nil, 0},
			{1, "a", "m", nil, 1},
			{1, "a", "i", nil, 2},
			{1, "c", "m", errRefused, 1},
			{1, "a", "c", errRefused, 2},
			{9, "x", "y", nil, 0}, // there is no such lease
		} {
			before := w.count(pontoonpb.RangeCall_LEASE_KEYS)
			_, refusal, err := s.Permitted(t.Context(), test.id, within(test.key, test.end))
			lists := w.count(pontoonpb.RangeCall_LEASE_KEYS) - before
			// A refusal cancels the lists that are still under way.
			if err != nil || refusal != test.want || lists > test.lists || refusal == nil && lists < test.lists {
				t.Errorf("%+v: %v, %v, %d lists", test, refusal, err, lists)
			}
		}
		for end, want := range map[string]error{"i": nil, "c": errRefused} {
			if refusal, err := s.AllPermitted(t.Context(), within("a", end)); refusal != want || err != nil {
				t.Errorf("all leases, [a, %s): %v, %v", end, refusal, err)
			}
		}
	})
}

// TestAllPermitted: leases whose spans may be read are not looked at one by one. Of others, there may not be
// too many.
func TestAllPermitted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, nil)
		s := w.service(t, Config{})
		for id := range int64(checkedMax + 1) {
			span := ids.UserSpan([]byte("a"), []byte("c"))
			w.leases[id+1] = &record{name: name{id + 1, 1}, spans: []ids.Span{span}}
		}
		if refusal, err := s.AllPermitted(t.Context(), within("a", "c")); refusal != nil || err != nil {
			t.Errorf("%v, %v", refusal, err)
		}
		if n := w.count(pontoonpb.RangeCall_LOOKUP_LEASE); n != 0 {
			t.Errorf("%d leases were looked up", n)
		}
		if _, err := s.AllPermitted(t.Context(), within("a", "b")); err != errTooMany {
			t.Errorf("too many to check: %v", err)
		}
	})
}

// TestPermittedTogether: requests that name the same lease share look-ups. None rests on one that began
// before it.
func TestPermittedTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, nil)
		s := w.service(t, Config{})
		grant(t, s, 1, 60)
		var wg sync.WaitGroup
		ask := func() {
			wg.Go(func() {
				_, refusal, err := s.Permitted(t.Context(), 1, within("a", "b"))
				if refusal != nil || err != nil {
					t.Errorf("%v, %v", refusal, err)
				}
			})
		}
		ask()
		synctest.Wait() // its look-up is under way
		for range 1000 {
			ask()
		}
		wg.Wait()
		if n := w.count(pontoonpb.RangeCall_LOOKUP_LEASE); n != 2 {
			t.Errorf("%d look-ups", n)
		}
	})
}

// TestRevokeWithin: a client does not revoke a lease that may have keys which were not checked.
func TestRevokeWithin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, nil, "m")
		s := w.service(t, Config{})
		grant(t, s, 1, 60)
		w.attach("a", 1)
		reach, refusal, err := s.Permitted(t.Context(), 1, within("a", "b"))
		if refusal != nil || err != nil {
			t.Fatal(refusal, err)
		}
		w.attach("x", 1)
		if _, err := s.RevokeWithin(t.Context(), 1, reach); err != ErrChanged || len(w.keys) != 2 {
			t.Errorf("%v, %d keys are left", err, len(w.keys))
		}
		reach, refusal, err = s.Permitted(t.Context(), 1, within("a", "b"))
		if refusal != errRefused || err != nil {
			t.Error(refusal, err)
		}
		if _, err := s.RevokeWithin(t.Context(), 1, reach); err != nil || len(w.keys) != 0 {
			t.Errorf("%v, %d keys are left", err, len(w.keys))
		}
		grant(t, s, 1, 60) // another lease of this id
		if _, err := s.RevokeWithin(t.Context(), 1, reach); err == nil {
			t.Error("another lease was revoked")
		}
	})
}

// TestPermittedKeepsNoKeys: the check needs no memory for the keys of a lease, unlike their list.
func TestPermittedKeepsNoKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, nil)
		s := w.service(t, Config{Memory: budget.New(1 << 20)})
		grant(t, s, 1, 60)
		w.attach("b"+strings.Repeat("x", 1<<20), 1)
		if _, refusal, err := s.Permitted(t.Context(), 1, within("a", "c")); refusal != nil || err != nil {
			t.Errorf("check: %v, %v", refusal, err)
		}
		if _, err := s.TimeToLive(t.Context(), 1, true); status.Code(err) != codes.ResourceExhausted {
			t.Errorf("list: %v", err)
		}
	})
}
