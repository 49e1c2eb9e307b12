package bulk

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
)

// wantConflicts takes the keys for each reason, separated by commas.
func wantConflicts(t *testing.T, c *Changes, want map[Reason]string) {
	t.Helper()
	got := map[Reason]string{}
	for reason, keys := range c.Conflicts.First {
		var names []string
		for _, key := range keys {
			names = append(names, string(key))
		}
		if len(names) > 0 {
			got[Reason(reason)] = strings.Join(names, ",")
		}
	}
	if !maps.Equal(got, want) {
		t.Errorf("the conflicts are %v, want %v", got, want)
	}
}

func wantApplied(t *testing.T, s *store, c *Changes, keys string) {
	t.Helper()
	_, err := apply(t, s, c)
	if got := strings.Join(slices.Sorted(maps.Keys(s.keys)), ","); err != nil || got != keys {
		t.Errorf("the keys are %s, want %s; error: %v", got, keys, err)
	}
}

var abc = map[string]string{"a": "v", "b": "v", "c": "v"}

func TestDeletionAfterBaseIsConflict(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := storeOf(abc)
		s.remove("a")
		opt := options(s, IgnoreExtra)
		s.remove("b")
		c := planWith(t, s, sourceOf(abc), opt)
		wantConflicts(t, c, map[Reason]string{Deleted: "b"})
		wantApplied(t, s, c, "a,c")
	})
}

func TestDeletionAfterPreviewIsConflict(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStore()
		c := plan(t, s, abc, IgnoreExtra)
		s.meanwhile(func() {
			s.put("b", "theirs", 0)
			s.remove("b")
		})
		wantApplied(t, s, c, "a,c")
		wantConflicts(t, c, map[Reason]string{Deleted: "b"})
	})
}

func TestRepeatedTxnRevivesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStore()
		c := plan(t, s, map[string]string{"job": "v"}, IgnoreExtra)
		s.after = func() error {
			s.after = nil
			s.remove("job")
			lag := 20 // responses of the watch, which outlast the writer's pause
			s.watchFail = func() error {
				if lag--; lag > 15 {
					return rpctypes.ErrGRPCTimeout
				}
				return nil
			}
			return rpctypes.ErrGRPCTimeout
		}
		wantApplied(t, s, c, "")
		wantConflicts(t, c, map[Reason]string{Deleted: "job"})
	})
}

// TestRevivalIsNamed: "a" is deleted just before its creation, and "b" just after.
func TestRevivalIsNamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStore()
		opt := options(s, IgnoreExtra)
		c := planWith(t, s, sourceOf(abc), opt)
		s.before = func(*pb.TxnRequest) error {
			s.put("a", "theirs", 0)
			s.remove("a")
			return nil
		}
		s.after = func() error {
			s.remove("b")
			return nil
		}
		wantApplied(t, s, c, "a,c")
		wantConflicts(t, c, map[Reason]string{Revived: "a"})

		resumed := planWith(t, s, sourceOf(abc), opt)
		wantConflicts(t, resumed, map[Reason]string{Revived: "a", Deleted: "b"})
	})
}

func TestRevivalWithLostResponseIsNamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStore()
		c := plan(t, s, map[string]string{"job": "v"}, IgnoreExtra)
		s.before = func(*pb.TxnRequest) error {
			s.put("job", "theirs", 0)
			s.remove("job")
			return nil
		}
		s.after = func() error { return rpctypes.ErrGRPCTimeout }
		wantApplied(t, s, c, "job")
		wantConflicts(t, c, map[Reason]string{Revived: "job"})
	})
}

func TestCreationNeedsHistory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := storeOf(abc)
		opt := options(s, IgnoreExtra)
		s.remove("a")
		s.remove("b")
		s.compacted = s.revision
		if _, err := Compare(t.Context(), s.client(), sourceOf(abc), opt); !errors.Is(err, ErrNoHistory) {
			t.Errorf("without the history: %v", err)
		}
		wantApplied(t, s, planWith(t, s, sourceOf(map[string]string{"c": "replaced"}), opt), "c")
		opt.Force = true
		forced := planWith(t, s, sourceOf(map[string]string{"a": "v", "b": "v"}), opt)
		wantApplied(t, s, forced, "a,c")
		if got := forced.UnseenBefore(); got != s.compacted {
			t.Errorf("the gap ends at %d, want %d", got, s.compacted)
		}
	})
}

func TestWatchOutlivesCompaction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStore()
		c := plan(t, s, abc, IgnoreExtra)
		s.meanwhile(func() {
			s.put("other", "1", 0)
			s.put("other", "2", 0)
		})
		time.Sleep(time.Second)
		s.meanwhile(func() {
			s.compacted = s.revision
			s.watchFail = func() error {
				s.watchFail = nil
				return rpctypes.ErrGRPCTimeout
			}
		})
		time.Sleep(time.Second)
		wantApplied(t, s, c, "a,b,c,other")
	})
}

func TestKeyTable(t *testing.T) {
	table, err := newKeyTable()
	if err != nil {
		t.Fatal(err)
	}
	defer table.close()
	const keys = 10_000 // about 50 of them share a bucket
	for revision := range int64(2 * keys) {
		if err := table.add(fmt.Append(nil, revision%keys), revision+1); err != nil {
			t.Fatal(err)
		}
	}
	for i := range int64(2 * keys) {
		want := i + 1
		if i >= keys {
			want = 0
		}
		if got, err := table.find(fmt.Append(nil, i)); got != want || err != nil {
			t.Fatalf("key %d has %d, want %d; error: %v", i, got, want, err)
		}
	}
}

func TestLeaseInClusterIsConflict(t *testing.T) {
	s := newStore()
	for _, key := range []string{"a", "event", "lock"} {
		s.put(key, "v", 7)
	}
	source := func(fn func(*mvccpb.KeyValue) error) error {
		return errors.Join(fn(&mvccpb.KeyValue{Key: []byte("a"), Value: []byte("v")}), fn(&mvccpb.KeyValue{Key: []byte("lock"), Lease: 8}))
	}
	c := planWith(t, s, source, options(s, DeleteExtra))
	wantConflicts(t, c, map[Reason]string{Leased: "a"})
	if c.Counts != (Counts{Skipped: 2}) {
		t.Errorf("%+v", c.Counts)
	}
}

func TestIfUnchanged(t *testing.T) {
	s := storeOf(map[string]string{"deleted": "1", "done": "1", "raced": "1", "unchanged": "1", "updated": "1"})
	values, revisions := map[string]string{}, map[string]int64{}
	for key, kv := range s.keys {
		values[key], revisions[key] = "migrated", kv.ModRevision
	}
	s.remove("deleted")
	s.put("done", "migrated", 0)
	s.put("updated", "2", 0)
	opt := options(s, IgnoreExtra)
	opt.Overwrite, opt.IfUnchanged = false, true
	c := planWith(t, s, sourceAt(values, revisions), opt)
	s.put("raced", "2", 0)
	wantApplied(t, s, c, "done,raced,unchanged,updated")
	wantConflicts(t, c, map[Reason]string{Deleted: "deleted", Outdated: "updated", Newer: "raced"})
	current := map[string]string{}
	err := c.Conflicts.Read(t.Context(), s, func(kv *mvccpb.KeyValue) error {
		current[string(kv.Key)] = string(kv.Value)
		return nil
	})
	if err != nil || !maps.Equal(current, map[string]string{"raced": "2", "updated": "2"}) || s.values()["unchanged"] != "migrated" {
		t.Errorf("the conflicts are %v in %v; error: %v", current, s.values(), err)
	}
}

func TestRemovalSparesRecords(t *testing.T) {
	const record = gate.StatePrefix + "record/a"
	s := storeOf(map[string]string{"a": "", record: "", "z": ""})
	for _, tc := range []struct{ prefix, left string }{{"", record}, {"pontoon:", record}, {gate.StatePrefix, ""}} {
		opt := options(s, DeleteExtra)
		opt.Span = Prefix([]byte(tc.prefix))
		c, err := PlanRemoval(t.Context(), s, opt)
		if err != nil {
			t.Fatal(err)
		}
		wantApplied(t, s, c, tc.left)
		c.Close()
	}
	wantApplied(t, s, plan(t, s, map[string]string{"a": "", record: ""}, IgnoreExtra), "a")
}

// TestOrderIsKept: any two keys compare by revision as they did in the source, so ties are neither made nor broken.
func TestOrderIsKept(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 0))
	s, values, revisions := newStore(), numbered(600, "job"), map[string]int64{}
	for _, key := range slices.Sorted(maps.Keys(values)) {
		revisions[key] = 1 + r.Int64N(200)
	}
	opt := options(s, IgnoreExtra)
	opt.Ordered = true
	if _, err := apply(t, s, planWith(t, s, sourceAt(values, revisions), opt)); err != nil {
		t.Fatal(err)
	}
	for a := range values {
		for b := range values {
			if (revisions[a] < revisions[b]) != (s.keys[a].ModRevision < s.keys[b].ModRevision) {
				t.Fatalf("%s and %s have changed their order", a, b)
			}
		}
	}

	s.meanwhile(func() { s.writes = 0 })
	opt.Base = s.revision
	_, err := apply(t, s, planWith(t, s, sourceAt(numbered(600, "k8s\x00"), revisions), opt))
	if want := 600/txnOpsMax + 1; err != nil || s.writes != want {
		t.Errorf("Kubernetes' objects took %d transactions, want %d; error: %v", s.writes, want, err)
	}
}

// slowLeaders takes a while for each transaction. Each thousand keys are a range, and ten nodes lead them in turn.
type slowLeaders struct {
	*store
	t              *testing.T
	countsMu       sync.Mutex
	inFlight, peak [10]int
}

func (s *slowLeaders) Txn(ctx context.Context, txn *pb.TxnRequest, _ ...grpc.CallOption) (*pb.TxnResponse, error) {
	first, last := txn.Compare[0].Key, txn.Compare[len(txn.Compare)-1].Key
	if first[0] != last[0] {
		s.t.Errorf("a transaction spans from %s to %s", first, last)
	}
	count := func(change int) {
		s.countsMu.Lock()
		defer s.countsMu.Unlock()
		leader := first[0] - '0'
		s.inFlight[leader] += change
		s.peak[leader] = max(s.peak[leader], s.inFlight[leader])
	}
	count(1)
	defer count(-1)
	time.Sleep(time.Second)
	return s.store.Txn(ctx, txn)
}

func TestWritersFollowRanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &slowLeaders{store: newStore(), t: t}
		var ranges []Range
		for i := range uint64(10) {
			ranges = append(ranges, Range{Start: fmt.Append(nil, i), Leader: i})
		}
		c := plan(t, s.store, numbered(10_000, "v"), IgnoreExtra)
		began := time.Now()
		applied, err := c.Apply(t.Context(), s, ranges, 0, ignoreProgress)
		if took := time.Since(began); err != nil || applied.Created != 10_000 || took > 3*time.Second {
			t.Errorf("%+v in %v: %v", applied, took, err)
		}
		if slices.Min(s.peak[:]) != writersPerLeader || slices.Max(s.peak[:]) != writersPerLeader {
			t.Errorf("the leaders had up to %v transactions in flight", s.peak)
		}
	})
}
