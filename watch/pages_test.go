package watch

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/history"
	"github.com/pontoon-kv/pontoon/watch/internal/stream"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// unpagedOps is the number of events of a revision before those that are paged.
const unpagedOps = 256

func (d *distantSource) PreviousPage(ctx context.Context, r *ids.Descriptor, keys [][]byte, rev ids.Revision) ([]*Event, error) {
	d.pages.Add(1)
	time.Sleep(readTrip)
	if d.beforePage != nil {
		d.beforePage(ctx, r)
	}
	page, err := d.fakeCluster.PreviousPage(ctx, r, keys, rev)
	d.paged.Add(int64(len(page)))
	return page, err
}

// writeAcross writes to several ranges, and returns the revision once they have applied it.
func (s *service) writeAcross(ops []op) ids.Revision {
	for before := s.c.Current(); s.c.Current() == before; { // the fake aborts some transactions
		s.c.transact(ops...)
		time.Sleep(time.Second)
	}
	return s.c.Current()
}

// split splits the ranges at some keys, in order.
func (s *service) split(keys ...string) {
	for _, key := range keys {
		s.c.split(key)
		time.Sleep(2 * rehomeAfter)
	}
}

// watchFrom opens a stream with a prev_kv watcher of the keys from start on.
func (s *service) watchFrom(start string, rev ids.Revision, buffer int) *fakeStream {
	st := openStream(s.srv, buffer)
	st.create(&pb.WatchCreateRequest{Key: []byte(start), RangeEnd: []byte{0}, StartRevision: int64(rev), PrevKv: true})
	time.Sleep(time.Second)
	return st
}

// TestPagesAreShared: a node reads each previous version of a large deletion once, for watchers of different spans that
// are synced or replay it. The memory is returned afterwards.
func TestPagesAreShared(t *testing.T) {
	const keys = 3000
	for _, descending := range []bool{false, true} {
		d, memory := &distantSource{}, budget.New(1<<30)
		withSource(t, Config{Memory: memory}, d.over, func(s *service) {
			deletes := s.fill(keys, 1000)
			if descending {
				slices.Reverse(deletes)
			}
			streams := []*fakeStream{s.watchFrom("a", 0, 16), s.watchFrom("a", 0, 16), s.watchFrom("c", 0, 16)}
			s.split("b", "k01500")
			rev := s.writeAcross(deletes)
			for _, st := range append(streams, s.watchFrom("d", rev, 16)) {
				s.awaitAll(st, rev, prevKV)
			}
			if d.paged.Load() != keys-unpagedOps || d.pages.Load() > 6 || d.fetches.Load() > 0 {
				t.Errorf("%d versions in %d pages, and %d fetches", d.paged.Load(), d.pages.Load(), d.fetches.Load())
			}
			time.Sleep(2 * history.WindowKept)
			if s.hub.largeRevisions.Used() != 0 || !memory.Has(budget.Watches, memory.Most(budget.Watches)) {
				t.Error("memory is still in use")
			}
		})
	}
}

// TestPagesOfOtherEvents: a page does not serve a later deletion of its keys.
func TestPagesOfOtherEvents(t *testing.T) {
	withSource(t, Config{}, (&distantSource{}).over, func(s *service) {
		st, from := s.watchFrom("a", 0, 0), s.c.Current()+1 // all events queue up behind the unread first response
		for size := range 2 {
			s.c.write(s.fill(unpagedOps+10, size)...)
		}
		time.Sleep(time.Second)
		s.awaitAll(st, from, prevKV)
	})
}

// TestPagesOverlap: neither many ranges nor many watchers of single keys take a round trip each.
func TestPagesOverlap(t *testing.T) {
	const keys, ranges = 1000, 20
	var bounds []string
	for i := 1; i < ranges; i++ {
		bounds = append(bounds, fmt.Sprintf("k%05d", i*keys/ranges))
	}
	d := &distantSource{}
	withSource(t, Config{}, d.over, func(s *service) {
		deletes, st := s.fill(keys, 10), s.watchFrom("a", 0, 0)
		s.split(bounds...)
		rev := s.writeAcross(deletes)
		begun := time.Now()
		if s.awaitAll(st, rev, prevKV); time.Since(begun) != readTrip {
			t.Errorf("%d pages took %v", d.pages.Load(), time.Since(begun))
		}
	})
	d = &distantSource{}
	withSource(t, Config{}, d.over, func(s *service) {
		deletes := s.fill(keys, 10)
		for _, o := range deletes {
			s.create(&pb.WatchCreateRequest{Key: []byte(o.key), PrevKv: true})
			<-s.resps
		}
		time.Sleep(time.Second)
		if s.awaitAll(s.fakeStream, s.c.write(deletes...), prevKV); d.pages.Load() > 2 {
			t.Errorf("%d pages for the watchers of one stream", d.pages.Load())
		}
	})
}

// TestPagesUnderFaults: a watcher gets every previous version, whatever happens before a page is read.
func TestPagesUnderFaults(t *testing.T) {
	slow := 2 * time.Duration(stream.FetchWaitMs.Get()) * time.Millisecond
	for name, c := range map[string]struct {
		noMemory bool
		before   func(c *fakeCluster, page int64)
	}{
		"no memory":                      {noMemory: true},
		"slow pages that are not cached": {noMemory: true, before: func(*fakeCluster, int64) { time.Sleep(slow) }},
		"splits and merges": {before: func(c *fakeCluster, page int64) {
			switch page {
			case 1:
				c.split("k00900")
			case 4:
				c.merge(0)
			}
			time.Sleep(100 * time.Millisecond)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			d, pages := &distantSource{}, atomic.Int64{}
			if c.before != nil {
				d.beforePage = func(context.Context, *ids.Descriptor) { c.before(d.fakeCluster, pages.Add(1)) }
			}
			withSource(t, Config{}, d.over, func(s *service) {
				if c.noMemory {
					s.hub.largeRevisions.Capacity = 1
				}
				deletes, st := s.fill(1500, 3000), s.watchFrom("a", 0, 16)
				begun := time.Now()
				s.awaitAll(st, s.c.write(deletes...), prevKV)
				if c.before == nil && (d.pages.Load() > 5 || time.Since(begun) > 50*readTrip) {
					t.Errorf("it took %d pages and %v", d.pages.Load(), time.Since(begun))
				}
			})
		})
	}
}

// TestPageAfterCompaction: a slow watcher gets a large deletion while its previous versions exist, and is canceled
// before it otherwise.
func TestPageAfterCompaction(t *testing.T) {
	const keys = unpagedOps + 10
	for _, collected := range []bool{false, true} {
		withSource(t, Config{}, (&distantSource{}).over, func(s *service) {
			deletes, slow := s.fill(keys, 10), s.watchFrom("a", 0, 0)
			rev := s.c.write(deletes...)
			time.Sleep(time.Second)
			if s.c.compact(rev); s.hub.Oldest() >= rev {
				t.Error("the watcher does not delay the collection")
			}
			if !collected {
				if got := s.drain(slow); got.events != keys || got.bare > 0 {
					t.Errorf("%d events, %d bare", got.events, got.bare)
				}
				return
			}
			time.Sleep(5 * time.Second)
			if got := s.drain(slow); got.events > 0 || got.last.CompactRevision != int64(rev) {
				t.Errorf("%d events, and then %.100s", got.events, short(got.last))
			}
		})
	}
}

// TestPageOfLostRange: a page that does not come delays no watcher of another range, although they share other pages.
func TestPageOfLostRange(t *testing.T) {
	const outage = 40 * time.Second
	d := &distantSource{beforePage: func(ctx context.Context, r *ids.Descriptor) {
		if r.Span.Contains(ids.UserKey([]byte("k00000"))) {
			clock.Sleep(ctx, outage)
		}
	}}
	withSource(t, Config{}, d.over, func(s *service) {
		deletes, all, healthy := s.fill(1000, 10), s.watchFrom("a", 0, 16), s.watchFrom("k00500", 0, 16)
		s.split("k00500")
		rev := s.writeAcross(deletes)
		if got := s.drain(healthy); got.events != 500 || got.bare > 0 {
			t.Errorf("%d events, %d bare", got.events, got.bare)
		}
		s.awaitAll(all, rev, prevKV)
	})
}

// TestStalledResponseHoldsNoPages: it pays for its values itself, so its pages give way to large revisions.
func TestStalledResponseHoldsNoPages(t *testing.T) {
	const keys, valueBytes = 1000, 3000
	withSmallAllowances(t, (&distantSource{}).over, func(s *service) {
		deletes, stalled := s.fill(keys, valueBytes), s.watchFrom("a", 0, 1)
		rev := s.c.write(deletes...)
		time.Sleep(time.Second)
		if cached := s.hub.largeRevisions.Used(); cached < 1<<20 {
			t.Errorf("only %d bytes of pages are cached", cached)
		}
		var reserved int64
		if err := s.hub.previous.Reserve(&reserved, 4<<20, 4<<20); err != nil {
			t.Errorf("the pages are not evicted: %v", err)
		}
		s.hub.largeRevisions.Release(&reserved)
		if bytes := watchBytes(s.hub.cfg.Memory); bytes < keys*valueBytes {
			t.Errorf("only %d bytes are charged for the response", bytes)
		}
		s.awaitAll(stalled, rev, prevKV)
	})
}
