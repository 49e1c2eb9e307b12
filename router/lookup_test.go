package router

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
)

func numberedKey(i int) []byte { return ids.UserKey(fmt.Appendf(nil, "%07d", i)) }

func numberedRange(id, generation, start, end int) *ids.Descriptor {
	return &ids.Descriptor{
		ID: ids.RangeID(id), Generation: ids.Generation(generation), Replicas: []ids.ReplicaDesc{{Node: 2, Replica: 1}},
		Span: ids.Span{Start: numberedKey(start), End: numberedKey(end)},
	}
}

// TestCacheAgainstModel compares the cache with an array that has the descriptor of each key.
func TestCacheAgainstModel(t *testing.T) {
	const keys = 600
	for seed := range uint64(10) {
		rnd := rand.New(rand.NewPCG(seed, 0))
		c := newCache(1)
		model := make([]*ids.Descriptor, keys+40)
		drop := func(old *ids.Descriptor) {
			for k := range model {
				if model[k] == old {
					model[k] = nil
				}
			}
		}
		for step := range 1000 {
			start := 1 + rnd.IntN(keys)
			end := start + 1 + rnd.IntN(1<<rnd.IntN(5))
			d := numberedRange(start+2, 1+step/100+rnd.IntN(3), start, end)
			newer := !slices.ContainsFunc(model[start:end], func(o *ids.Descriptor) bool {
				return o != nil && (o.Generation > d.Generation || o.ID == d.ID && o.Generation == d.Generation)
			})
			for k := start; newer && k < end; k++ {
				drop(model[k])
				model[k] = d
			}
			if c.learn([]*ids.Descriptor{d}) != newer {
				t.Fatalf("seed %d: %v: want learned = %v", seed, d, newer)
			}
			if r := c.lookup(numberedKey(rnd.IntN(keys))); r != nil && step%5 == 0 {
				c.forget(r)
				drop(r.desc)
			}
			start = 1 + rnd.IntN(keys)
			if err := compareCache(c, model, start, start+1+rnd.IntN(30)); err != nil {
				t.Fatalf("seed %d, step %d: %v", seed, step, err)
			}
		}
	}
}

func compareCache(c *cache, model []*ids.Descriptor, start, end int) error {
	desc := func(r *Route) *ids.Descriptor {
		if r == nil {
			return nil
		}
		return r.desc
	}
	span := ids.Span{Start: numberedKey(start), End: numberedKey(end)}
	gaps := c.gaps(span)
	for k := start; k < end; k++ {
		key := numberedKey(k)
		inGap := slices.ContainsFunc(gaps, func(s ids.Span) bool { return s.Contains(key) })
		if desc(c.lookup(key)) != model[k] || desc(c.before(key)) != model[k-1] || inGap != (model[k] == nil) {
			return fmt.Errorf("key %d: in %v, after %v, gaps %v; want %v after %v",
				k, desc(c.lookup(key)), desc(c.before(key)), gaps, model[k], model[k-1])
		}
	}
	want := slices.Compact(slices.Clone(model[start:end]))
	routes, ok := c.locate(nil, span)
	same := slices.EqualFunc(routes, want, func(r *Route, d *ids.Descriptor) bool { return r.desc == d })
	if ok == slices.Contains(want, nil) || ok && !same {
		return fmt.Errorf("%v: located %d routes (%v), want %v", span, len(routes), ok, want)
	}
	return nil
}

// countingDirectory has ranges of two numbered keys each, and counts what is read from it.
type countingDirectory struct {
	ranges                    []*ids.Descriptor
	calls, descriptors, whole atomic.Int64
}

func (d *countingDirectory) Descriptors(context.Context) ([]*ids.Descriptor, error) {
	d.whole.Add(1)
	return d.ranges, nil
}

func (d *countingDirectory) Lookup(_ context.Context, spans []ids.Span) (found []*ids.Descriptor, _ error) {
	time.Sleep(time.Millisecond)
	for _, r := range d.ranges {
		if slices.ContainsFunc(spans, func(s ids.Span) bool {
			return bytes.Compare(r.Span.Start, s.End) < 0 && bytes.Compare(s.Start, r.Span.End) <= 0
		}) {
			found = append(found, r)
		}
	}
	d.calls.Add(1)
	d.descriptors.Add(int64(len(found)))
	return found, nil
}

// fewReplicas are the local replicas of a resolver that must not list them all.
type fewReplicas struct {
	Ranges
	local []*ids.Descriptor
}

func (f fewReplicas) DescriptorsAround(ids.Span) []*ids.Descriptor { return slices.Clone(f.local) }

func testResolver(t *testing.T, dir Directory, local []*ids.Descriptor) *resolver {
	group := tasks.New(8)
	t.Cleanup(group.Close)
	return &resolver{
		cache: newCache(1), dir: dir, ranges: fewReplicas{local: local}, tasks: group, timeout: time.Minute, log: zap.NewNop(),
	}
}

// withWarmCache runs f with a resolver that has cached all ranges. Since then they have moved to generation 2.
func withWarmCache(t *testing.T, ranges int, local []*ids.Descriptor, f func(*testing.T, *resolver, *countingDirectory)) {
	synctest.Test(t, func(t *testing.T) {
		dir := &countingDirectory{}
		for i := range ranges {
			dir.ranges = append(dir.ranges, numberedRange(i+3, 1, 2*i, 2*i+2))
		}
		c := testResolver(t, dir, local)
		if err := c.resolve(t.Context(), ids.Span{Start: numberedKey(2), End: numberedKey(2)}); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if cached := len(c.cache.routes()); cached != ranges {
			t.Fatalf("%d of %d routes are cached after the first lookup", cached, ranges)
		}
		for i := range ranges {
			dir.ranges[i] = numberedRange(i+3, 2, 2*i, 2*i+2)
		}
		dir.calls.Store(0)
		dir.descriptors.Store(0)
		f(t, c, dir)
		if n := dir.whole.Load(); n != 1 {
			t.Errorf("the whole directory was read %d times", n)
		}
	})
}

// refuse makes the cached route of a key fail as at a node that has lost its replica.
func refuse(c *resolver, key int) {
	c.cache.forget(c.cache.lookup(numberedKey(key)))
}

func expectMoved(t *testing.T, c *resolver, key int) {
	if r, err := c.route(t.Context(), numberedKey(key)); err != nil || r.desc.Generation != 2 {
		t.Errorf("key %d has route %+v: %v", key, r, err)
	}
}

func TestStaleRouteCost(t *testing.T) {
	for _, ranges := range []int{100, 10_000} {
		withWarmCache(t, ranges, nil, func(t *testing.T, c *resolver, dir *countingDirectory) {
			refuse(c, 51)
			expectMoved(t, c, 51)
			if calls, read := dir.calls.Load(), dir.descriptors.Load(); calls != 1 || read > 2 {
				t.Errorf("%d ranges: %d lookups read %d descriptors", ranges, calls, read)
			}
		})
	}
}

func TestConcurrentMissesShareLookups(t *testing.T) {
	withWarmCache(t, 300, nil, func(t *testing.T, c *resolver, dir *countingDirectory) {
		var wg sync.WaitGroup
		for i := range 100 {
			wg.Go(func() {
				refuse(c, 6*i)
				expectMoved(t, c, 6*i)
			})
		}
		wg.Wait()
		if calls := dir.calls.Load(); calls > 2 {
			t.Errorf("100 concurrent misses made %d lookups", calls)
		}
	})
}

// TestLeftBehindReplica: a local replica must not bring a refused route back, even if a lookup of another key
// has ended in between.
func TestLeftBehindReplica(t *testing.T) {
	local := []*ids.Descriptor{numberedRange(8, 1, 10, 12)}
	withWarmCache(t, 100, local, func(t *testing.T, c *resolver, _ *countingDirectory) {
		refuse(c, 100)
		go expectMoved(t, c, 100)
		synctest.Wait()
		refuse(c, 10)
		time.Sleep(time.Second)
		expectMoved(t, c, 10)
	})
}

// TestUnreachableRanges: each range without a reachable replica is looked up at once, and then rarely.
func TestUnreachableRanges(t *testing.T) {
	withWarmCache(t, 100, nil, func(t *testing.T, c *resolver, dir *countingDirectory) {
		for key := 10; key < 100; key += 10 {
			c.noteLeaderless(c.cache.lookup(numberedKey(key)))
			time.Sleep(2 * time.Millisecond)
			expectMoved(t, c, key)
		}
		dir.calls.Store(0)
		for range 250 {
			c.noteLeaderless(c.cache.lookup(numberedKey(10)))
			time.Sleep(10 * time.Millisecond)
		}
		if calls := dir.calls.Load(); calls != 3 {
			t.Errorf("%d lookups in 2.5 s", calls)
		}
	})
}

// A range has lost quorum after a split. Its last replica is reachable, but does not tell where the keys have gone.
func TestKeysSplitOffLeaderlessRange(t *testing.T) {
	const survivor, dead = 2, 3
	for _, hint := range []ids.NodeID{0, dead} {
		withWarmCache(t, 10, nil, func(t *testing.T, c *resolver, dir *countingDirectory) {
			stale := numberedRange(3, 2, 0, 4)
			stale.Replicas = []ids.ReplicaDesc{{Node: survivor, Replica: 1}, {Node: 4, Replica: 2}, {Node: dead, Replica: 3}}
			c.cache.learn([]*ids.Descriptor{stale})
			dir.ranges[0], dir.ranges[1] = numberedRange(3, 3, 0, 2), numberedRange(4, 3, 2, 4)
			leaders := &leaderTracker{self: 1, sender: allAliveBut{}, cache: c.cache, resolver: c}
			for attempt := 0; c.cache.lookup(numberedKey(2)).desc.ID != 4; attempt++ {
				if attempt == 10 {
					t.Fatalf("with the hint %v, the route is still stale", hint)
				}
				r, err := c.cache.lookup(numberedKey(2)), errNotSent
				asked := leaders.of(r, attempt)
				if asked == survivor {
					err = &ids.NotLeaderError{Leader: hint}
				}
				leaders.handleError(err, r, asked)
				time.Sleep(10 * time.Millisecond)
			}
		})
	}
}

// failingOnce is a directory whose first whole read fails.
type failingOnce struct{ *countingDirectory }

func (d failingOnce) Descriptors(ctx context.Context) ([]*ids.Descriptor, error) {
	ds, err := d.countingDirectory.Descriptors(ctx)
	if d.whole.Load() == 1 {
		return nil, context.DeadlineExceeded
	}
	return ds, err
}

func TestFailedWarmUpIsRetriedLater(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := failingOnce{&countingDirectory{}}
		for i := range 50 {
			dir.ranges = append(dir.ranges, numberedRange(i+3, 1, 2*i, 2*i+2))
		}
		c := testResolver(t, dir, nil)
		miss := func(key int, wantReads int64) {
			t.Helper()
			if _, err := c.route(t.Context(), numberedKey(key)); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
			if n := dir.whole.Load(); n != wantReads {
				t.Errorf("after a miss of key %d, the whole directory was read %d times, want %d", key, n, wantReads)
			}
		}
		miss(10, 1)
		miss(20, 1)
		time.Sleep(2 * warmUpTimeout)
		miss(30, 2)
	})
}
