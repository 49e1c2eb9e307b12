package bulk

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func numbered(keys int, value string) map[string]string {
	values := map[string]string{}
	for i := range keys {
		values[fmt.Sprintf("%04d", i)] = value
	}
	return values
}

func storeOf(values map[string]string) *store {
	s := newStore()
	for key, value := range values {
		s.put(key, value, 0)
	}
	return s
}

// TestWritesUnderFaults: whatever is lost, rejected or written meanwhile, the result is the wanted keys with all
// concurrent puts and deletes on top, except for revivals that are named. Each change is counted once.
func TestWritesUnderFaults(t *testing.T) {
	for seed := range longtest.Seeds(longtest.Pick[uint64](24, 1000)) {
		synctest.Test(t, func(t *testing.T) { testWriteUnderFaults(t, seed) })
	}
}

func testWriteUnderFaults(t *testing.T, seed uint64) {
	r := rand.New(rand.NewPCG(seed, 0))
	randomKey := func() string { return fmt.Sprintf("%04d", r.IntN(2500)) }
	s, wanted, revisions := newStore(), map[string]string{}, map[string]int64{}
	removal := seed%2 == 0
	for range 1500 {
		s.put(randomKey(), fmt.Sprint(r.IntN(2)), 0)
		if !removal {
			key := randomKey()
			wanted[key], revisions[key] = fmt.Sprint(r.IntN(2)), 1+r.Int64N(40)
		}
	}
	expected := maps.Clone(wanted)
	faults := []error{rpctypes.ErrGRPCTimeout, rpctypes.ErrGRPCRequestTooManyRequests, status.Error(codes.DeadlineExceeded, "")}
	sometimes := func(faults ...error) error {
		if r.IntN(8) == 0 {
			key := randomKey()
			s.put(key, "concurrent", 0)
			expected[key] = "concurrent"
		}
		if key := randomKey(); r.IntN(4) == 0 && s.keys[key] != nil {
			s.remove(key)
			delete(expected, key)
		}
		if r.IntN(6) == 0 {
			return faults[r.IntN(len(faults))]
		}
		return nil
	}
	opsMax := 20 + r.IntN(200)
	s.streamFail = func() error { return sometimes(append(faults, rpctypes.ErrGRPCCompacted)...) }
	s.watchFail = func() error { return sometimes(faults...) }
	s.after = func() error { return sometimes(rpctypes.ErrGRPCTimeoutDueToLeaderFail) }
	s.before = func(txn *pb.TxnRequest) error {
		if len(txn.Success) > opsMax {
			return rpctypes.ErrGRPCTooManyOps
		}
		return sometimes(faults...)
	}

	opt := options(s, DeleteExtra)
	opt.Ordered = seed%4 == 1
	var c *Changes
	var err error
	if removal {
		c, err = PlanRemoval(t.Context(), s, opt)
	} else {
		c, err = Compare(t.Context(), s.client(), sourceAt(wanted, revisions), opt)
	}
	if err != nil {
		t.Fatalf("seed %d: %v", seed, err)
	}
	ranges := []Range{{Leader: 1}, {[]byte(randomKey()), 2}, {[]byte("25"), 1}}
	applied, err := c.Apply(t.Context(), s, ranges, 0, ignoreProgress)
	c.Close()
	if err != nil || applied.Settled() != c.Total() {
		t.Fatalf("seed %d: %+v of %+v: %v", seed, applied, c.Counts, err)
	}
	got := s.values()
	for _, key := range c.Conflicts.First[Revived] {
		delete(got, string(key))
		delete(expected, string(key))
	}
	if !maps.Equal(got, expected) {
		t.Errorf("seed %d: the store differs from the model", seed)
	}
}

func TestConcurrentPutSurvives(t *testing.T) {
	s := storeOf(map[string]string{"replace": "old", "delete": "old", "replace too": "old", "delete too": "old"})
	c := plan(t, s, map[string]string{"create": "new", "create too": "new", "replace": "new", "replace too": "new"}, DeleteExtra)
	for _, key := range []string{"create", "replace", "delete"} {
		s.meanwhile(func() { s.put(key, "theirs", 0) })
	}
	applied, err := apply(t, s, c)
	want := map[string]string{"create": "theirs", "replace": "theirs", "delete": "theirs", "create too": "new", "replace too": "new"}
	if err != nil || applied.Done() != 3 || applied.Changed != 3 || !maps.Equal(s.values(), want) {
		t.Errorf("%+v, %v: %v", applied, err, s.values())
	}
}

func TestKeysAfterBaseAreConflicts(t *testing.T) {
	s := storeOf(map[string]string{"old": "1", "old extra": "1"})
	opt := options(s, DeleteExtra)
	s.put("new", "1", 0)
	s.put("new extra", "1", 0)
	s.put("same", "2", 0)
	c := planWith(t, s, sourceOf(map[string]string{"old": "2", "new": "2", "same": "2"}), opt)
	if want := (Counts{Replace: 1, Delete: 1, Same: 1}); c.Counts != want {
		t.Errorf("got %+v, want %+v", c.Counts, want)
	}
	wantConflicts(t, c, map[Reason]string{Newer: "new,new extra"})
}

// TestRemovalUsesSpans: only a span with a concurrent put needs a guard for each key.
func TestRemovalUsesSpans(t *testing.T) {
	s := storeOf(numbered(3*spanKeysMax, "old"))
	s.put("0001", "lock", 7)
	c, err := PlanRemoval(t.Context(), s, options(s, DeleteExtra))
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	s.put("1500 and a half", "theirs", 0)
	applied, err := apply(t, s, c)
	if err != nil || applied.Deleted != 3*spanKeysMax || applied.LeasedDeleted != 1 {
		t.Errorf("%+v, %v", applied, err)
	}
	if want := 3 + spanKeysMax/txnOpsMax + 1; s.writes != want {
		t.Errorf("%d transactions, want %d", s.writes, want)
	}
	if !maps.Equal(s.values(), map[string]string{"1500 and a half": "theirs"}) {
		t.Errorf("left: %v", s.values())
	}
}

func TestLostResponseIsNoConflict(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := storeOf(map[string]string{"replace": "old", "delete": "old"})
		c := plan(t, s, map[string]string{"create": "new", "replace": "new"}, DeleteExtra)
		s.after = func() error {
			s.after = nil
			return rpctypes.ErrGRPCTimeout
		}
		if applied, err := apply(t, s, c); err != nil || applied.Done() != 3 || applied.Changed != 0 {
			t.Errorf("%+v, %v", applied, err)
		}
	})
}

// TestRejectedKeyIsNamed: the other keys are still written.
func TestRejectedKeyIsNamed(t *testing.T) {
	s, values := newStore(), numbered(100, "v")
	values["0050"+strings.Repeat("k", 70_000)] = "secret"
	s.before = func(txn *pb.TxnRequest) error {
		for _, c := range txn.Compare {
			if len(c.Key) > 64<<10 {
				return status.Error(codes.InvalidArgument, "pontoon: key is above --max-key-bytes")
			}
		}
		return nil
	}
	applied, err := apply(t, s, plan(t, s, values, IgnoreExtra))
	text := fmt.Sprint(err)
	named := strings.Contains(text, `"0050kkk`) && strings.HasSuffix(text, "key is above --max-key-bytes")
	if !named || len(text) > 300 || strings.Contains(text, "secret") || applied.Created != 100 || applied.Rejected != 1 {
		t.Errorf("%+v: %.400s", applied, text)
	}
}

func TestCheck(t *testing.T) {
	s := storeOf(map[string]string{"a": "old"})
	c := plan(t, s, map[string]string{"a": "new", "b": "new"}, IgnoreExtra)
	for _, tc := range []struct {
		prefix string
		level  quota.Level
		want   error
	}{
		{"a", quota.NoNewKeys, nil}, {"a", quota.NoChanges, rpctypes.ErrGRPCNoSpace},
		{"b", quota.NoNewKeys, rpctypes.ErrGRPCNoSpace}, {"c", quota.NoChanges, nil},
	} {
		full := FullQuotas{"": {Span: (&quota.Quota{Prefix: tc.prefix}).Span(), Level: tc.level}}
		if _, err := c.Check(t.Context(), s, full); !errors.Is(err, tc.want) {
			t.Errorf("%+v: %v", tc, err)
		}
	}
	if !maps.Equal(s.values(), map[string]string{"a": "old"}) {
		t.Errorf("a check has written: %v", s.values())
	}
}

func TestCheckCoversEveryChange(t *testing.T) {
	for denied, want := range map[string]error{"0299": rpctypes.ErrGRPCPermissionDenied, "0100 and a half": nil} {
		s := newStore()
		c := plan(t, s, numbered(300, "v"), IgnoreExtra)
		s.before = func(txn *pb.TxnRequest) error {
			for _, op := range txn.Success {
				del := op.GetRequestDeleteRange()
				start, end := string(del.GetKey()), string(del.GetRangeEnd())
				if start == denied || start < denied && denied < end {
					return rpctypes.ErrGRPCPermissionDenied
				}
			}
			return nil
		}
		if _, err := c.Check(t.Context(), s, nil); !errors.Is(err, want) {
			t.Errorf("without the permission for %q: %v", denied, err)
		}
	}
}

// TestApplyUnderWriteQuota: after a transaction, a quota rejects others until that is paid off.
func TestApplyUnderWriteQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStore()
		var until time.Time
		s.before = func(txn *pb.TxnRequest) error {
			if time.Now().Before(until) {
				return rpctypes.ErrGRPCRequestTooManyRequests
			}
			until = time.Now().Add(time.Duration(len(txn.Success)) * 100 * time.Millisecond)
			return nil
		}
		applied, err := apply(t, s, plan(t, s, numbered(3000, "v"), IgnoreExtra))
		if err != nil || applied.Created != 3000 || len(s.keys) != 3000 {
			t.Errorf("%+v, %v; %d keys were written", applied, err, len(s.keys))
		}
	})
}

func TestPermanentFailuresEnd(t *testing.T) {
	for failure, want := range map[error]string{
		rpctypes.ErrGRPCRequestTooManyRequests: "quota", rpctypes.ErrGRPCNoLeader: "no leader", rpctypes.ErrGRPCNoSpace: "space",
	} {
		synctest.Test(t, func(t *testing.T) {
			s := newStore()
			s.before = func(*pb.TxnRequest) error { return failure }
			_, err := apply(t, s, plan(t, s, numbered(1000, "v"), IgnoreExtra))
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%v: got %v", failure, err)
			}
		})
	}
}

func TestRateAndInterruption(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStore()
		ctx, cancel := context.WithTimeout(t.Context(), 4950*time.Millisecond)
		defer cancel()
		applied, err := plan(t, s, numbered(2000, "v"), IgnoreExtra).Apply(ctx, s, nil, 100, ignoreProgress)
		if !errors.Is(err, context.DeadlineExceeded) || applied.Created != int64(len(s.keys)) || len(s.keys) <= 490 || len(s.keys) > 500 { // within a batch
			t.Errorf("%+v, %v; %d keys were written", applied, err, len(s.keys))
		}
	})
}
