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
// concurrent puts on top, and each change is counted once.
func TestWritesUnderFaults(t *testing.T) {
	for seed := range longtest.Seeds(longtest.Pick[uint64](24, 1000)) {
		synctest.Test(t, func(t *testing.T) { testWriteUnderFaults(t, seed) })
	}
}

func testWriteUnderFaults(t *testing.T, seed uint64) {
	r := rand.New(rand.NewPCG(seed, 0))
	randomKey := func() string { return fmt.Sprintf("%04d", r.IntN(2500)) }
	s, wanted := newStore(), map[string]string{}
	removal := seed%2 == 0
	for range 1500 {
		s.put(randomKey(), fmt.Sprint(r.IntN(2)), 0)
		if !removal {
			wanted[randomKey()] = fmt.Sprint(r.IntN(2))
		}
	}
	base, expected := s.revision, maps.Clone(wanted)
	faults := []error{rpctypes.ErrGRPCTimeout, rpctypes.ErrGRPCRequestTooManyRequests, status.Error(codes.DeadlineExceeded, "")}
	sometimes := func(faults ...error) error {
		if r.IntN(8) == 0 {
			key := randomKey()
			s.put(key, "concurrent", 0)
			expected[key] = "concurrent"
		}
		if r.IntN(6) == 0 {
			return faults[r.IntN(len(faults))]
		}
		return nil
	}
	opsMax := 20 + r.IntN(200)
	s.streamFail = func() error { return sometimes(append(faults, rpctypes.ErrGRPCCompacted)...) }
	s.after = func() error { return sometimes(rpctypes.ErrGRPCTimeoutDueToLeaderFail) }
	s.before = func(txn *pb.TxnRequest) error {
		if len(txn.Success) > opsMax {
			return rpctypes.ErrGRPCTooManyOps
		}
		return sometimes(faults...)
	}

	opt := Options{Span: Prefix(nil), Base: base, Overwrite: true, Extra: DeleteExtra, Progress: func(int64) {}}
	c, err := compare(t.Context(), s, sourceOf(wanted), opt, removal)
	if err != nil {
		t.Fatalf("seed %d: %v", seed, err)
	}
	defer c.Close()
	applied, err := c.Apply(t.Context(), s, 0, ignoreProgress)
	if err != nil || applied.Done()+applied.Changed != c.Total() {
		t.Fatalf("seed %d: %+v of %+v: %v", seed, applied, c.Counts, err)
	}
	if !maps.Equal(s.values(), expected) {
		t.Errorf("seed %d: the store differs from the model", seed)
	}
}

func TestConcurrentPutSurvives(t *testing.T) {
	s := storeOf(map[string]string{"replace": "old", "delete": "old", "replace too": "old", "delete too": "old"})
	c := plan(t, s, map[string]string{"create": "new", "create too": "new", "replace": "new", "replace too": "new"}, DeleteExtra)
	for _, key := range []string{"create", "replace", "delete"} {
		s.put(key, "theirs", 0)
	}
	applied, err := c.Apply(t.Context(), s, 0, ignoreProgress)
	want := map[string]string{"create": "theirs", "replace": "theirs", "delete": "theirs", "create too": "new", "replace too": "new"}
	if err != nil || applied.Done() != 3 || applied.Changed != 3 || !maps.Equal(s.values(), want) {
		t.Errorf("%+v, %v: %v", applied, err, s.values())
	}
}

func TestKeysAfterBaseAreConflicts(t *testing.T) {
	s := storeOf(map[string]string{"old": "1", "old extra": "1"})
	opt := Options{Span: Prefix(nil), Base: s.revision, Overwrite: true, Extra: DeleteExtra, Progress: func(int64) {}}
	s.put("new", "1", 0)
	s.put("new extra", "1", 0)
	s.put("same", "2", 0)
	s.put("leased", "1", 7)
	c, err := Compare(t.Context(), s, sourceOf(map[string]string{"old": "2", "new": "2", "same": "2", "leased": "2"}), opt)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if want := (Counts{Replace: 1, Delete: 1, Newer: 2, Same: 1, Skipped: 1}); c.Counts != want {
		t.Errorf("got %+v, want %+v", c.Counts, want)
	}
}

// TestRemovalUsesSpans: only a span with a concurrent put needs a guard for each key.
func TestRemovalUsesSpans(t *testing.T) {
	s := storeOf(numbered(3*spanKeysMax, "old"))
	s.put("0001", "lock", 7)
	c, err := PlanRemoval(t.Context(), s, Prefix(nil), s.revision, func(int64) {})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	s.put("1500 and a half", "theirs", 0)
	applied, err := c.Apply(t.Context(), s, 0, ignoreProgress)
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
		if applied, err := c.Apply(t.Context(), s, 0, ignoreProgress); err != nil || applied.Done() != 3 || applied.Changed != 0 {
			t.Errorf("%+v, %v", applied, err)
		}
	})
}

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
	applied, err := plan(t, s, values, IgnoreExtra).Apply(t.Context(), s, 0, ignoreProgress)
	text := fmt.Sprint(err)
	named := strings.Contains(text, `"0050kkk`) && strings.HasSuffix(text, "key is above --max-key-bytes")
	if !named || len(text) > 300 || strings.Contains(text, "secret") || applied.Created != 51 {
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
		if err := c.Check(t.Context(), s, full); !errors.Is(err, tc.want) {
			t.Errorf("%+v: %v", tc, err)
		}
	}
	if !maps.Equal(s.values(), map[string]string{"a": "old"}) {
		t.Errorf("a check has written: %v", s.values())
	}
	s.before = func(*pb.TxnRequest) error { return rpctypes.ErrGRPCPermissionDenied }
	if err := c.Check(t.Context(), s, nil); !errors.Is(err, rpctypes.ErrGRPCPermissionDenied) {
		t.Errorf("without the permission to write: %v", err)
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
		applied, err := plan(t, s, numbered(3000, "v"), IgnoreExtra).Apply(t.Context(), s, 0, ignoreProgress)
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
			_, err := plan(t, s, numbered(1000, "v"), IgnoreExtra).Apply(t.Context(), s, 0, ignoreProgress)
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
		applied, err := plan(t, s, numbered(2000, "v"), IgnoreExtra).Apply(ctx, s, 100, ignoreProgress)
		if !errors.Is(err, context.DeadlineExceeded) || applied.Created != 500 || len(s.keys) != 500 {
			t.Errorf("%+v, %v; %d keys were written", applied, err, len(s.keys))
		}
	})
}
