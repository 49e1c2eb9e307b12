package watch

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/revision/deleting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

const readTrip = 10 * time.Millisecond

// distantSource is a cluster whose replicas are on other nodes. Reads take a round trip, and events carry their
// previous versions on request, unless the disks are cold.
type distantSource struct {
	*fakeCluster
	cold              bool
	supplied, fetches atomic.Int64
	pages, paged      atomic.Int64                           // calls of PreviousPage, and the versions that they returned
	beforePage        func(context.Context, *ids.Descriptor) // may be nil
}

func (d *distantSource) over(c *fakeCluster) Source {
	d.fakeCluster = c
	return d
}

func (d *distantSource) supply(ev *Event) *Event {
	if d.cold || deleting.Paged(ev.Tombstone, ev.Op) {
		return ev
	}
	d.supplied.Add(1)
	out := *ev
	if out.Prev = d.before(ev); out.Prev == nil {
		out.Prev = &Event{Tombstone: true}
	}
	return &out
}

type distantSink struct {
	Sink
	d *distantSource
}

func (s distantSink) Batch(b Batch) {
	span, events := s.PreviousSpan(), b.Events
	b.Events = nil
	for _, ev := range events {
		if span.Contains(ev.Key) {
			ev = s.d.supply(ev)
		}
		b.Events = append(b.Events, ev)
	}
	s.Sink.Batch(b)
}

func (d *distantSource) Subscribe(ctx context.Context, r *ids.Descriptor, sink Sink) (Subscription, error) {
	return d.fakeCluster.Subscribe(ctx, r, distantSink{sink, d})
}

func (d *distantSource) VersionsOf(ctx context.Context, r RangeRead, from, to ids.Revision, previous bool, fn func(*Event) bool) error {
	time.Sleep(readTrip)
	return d.fakeCluster.VersionsOf(ctx, r, from, to, previous, func(ev *Event) bool {
		if previous {
			ev = d.supply(ev)
		}
		return fn(ev)
	})
}

func (d *distantSource) Previous(ctx context.Context, r *ids.Descriptor, key []byte, rev ids.Revision) (*Event, error) {
	d.fetches.Add(1)
	time.Sleep(readTrip)
	return d.fakeCluster.Previous(ctx, r, key, rev)
}

// awaitAll receives the events of a watcher of all keys up to the current revision, and compares them with the history.
func (s *service) awaitAll(st *fakeStream, from ids.Revision, flags uint8) {
	s.t.Helper()
	m, l := &model{c: s.c}, &logical{flags: flags}
	for want := s.c.expected(ids.UserSpace, from, flags); len(want) > 0; {
		select {
		case r := <-st.resps:
			for _, ev := range r.Events {
				if err := m.checkEvent(l, ev, want[0], s.c.Floor()); err != nil {
					s.t.Fatalf("%.300v", err)
				}
				want = want[1:]
			}
		case <-time.After(time.Minute):
			s.t.Fatalf("revision %d did not arrive", want[0].Rev)
		}
	}
}

func watchAll(from ids.Revision, prev bool) *pb.WatchCreateRequest {
	return &pb.WatchCreateRequest{Key: []byte{0}, RangeEnd: []byte{0}, StartRevision: int64(from), PrevKv: prev}
}

// TestPreviousSuppliedOrFetched: previous versions are right and prompt, live and from history, whether or not the
// source supplies them.
func TestPreviousSuppliedOrFetched(t *testing.T) {
	for _, cold := range []bool{false, true} {
		d := &distantSource{cold: cold}
		withSource(t, Config{}, d.over, func(s *service) {
			write := func() {
				for i := range 500 {
					key := fmt.Sprint("k", i%200)
					if i%7 == 0 {
						s.c.write(op{key: key, value: "replaced"}, op{key: key, del: true})
					} else {
						s.put(key, fmt.Sprint(i))
					}
				}
			}
			write()
			from := s.c.Current() + 1
			write()
			time.Sleep(time.Second)
			s.create(watchAll(from, true))
			for _, phase := range []string{"history", "live"} {
				begun := time.Now()
				s.awaitAll(s.fakeStream, from, prevKV)
				if took := time.Since(begun); took > 20*readTrip || !cold && d.fetches.Load() > 0 {
					s.t.Errorf("cold %v, %s: took %v and %d fetches", cold, phase, took, d.fetches.Load())
				}
				from = s.c.Current() + 1
				write()
			}
		}, "k1", "k5")
	}
}

// TestPreviousOnDemand: a shared feed carries previous versions only for the keys of watchers with prev_kv, and only
// while these exist. Other watchers do not get them.
func TestPreviousOnDemand(t *testing.T) {
	d := &distantSource{}
	withSource(t, Config{}, d.over, func(s *service) {
		expect := func(key string, supplied int64) {
			s.t.Helper()
			time.Sleep(time.Second)
			before := d.supplied.Load()
			s.awaitAll(s.fakeStream, s.put(key, "v"), 0)
			if got := d.supplied.Load() - before; got != supplied {
				s.t.Errorf("%d previous versions for %s, want %d", got, key, supplied)
			}
		}
		s.create(watchAll(0, false))
		expect("a", 0)
		expect("b", 0)
		other := openStream(s.srv, 16)
		other.create(&pb.WatchCreateRequest{Key: []byte("a"), PrevKv: true})
		expect("a", 1)
		expect("b", 0)
		other.cancel()
		<-other.ended
		expect("a", 0)
	})
}

// TestSuppliedPreviousAtFloor: a replay from the compaction revision omits that event's previous version, as in etcd,
// although the source still has it.
func TestSuppliedPreviousAtFloor(t *testing.T) {
	withSource(t, Config{}, (&distantSource{}).over, func(s *service) {
		s.put("a", "1")
		s.put("a", "2")
		s.put("a", "3")
		s.c.compact(3)
		s.create(watchAll(3, true))
		s.want("0 @4 created")
		s.wantEvents("0", "a@3=2 a@4=3<2@3")
	})
}

// TestReadAheadIsBounded: small deletions of large values do not make a stream that is not read fetch them all.
func TestReadAheadIsBounded(t *testing.T) {
	d := &distantSource{cold: true}
	withSource(t, Config{StreamBytes: 100 << 10}, d.over, func(s *service) {
		const keys = 200
		value := strings.Repeat("v", 10<<10)
		for i := range keys {
			s.put(fmt.Sprint("k", i), value)
		}
		from, st := s.c.Current()+1, openStream(s.srv, 0)
		defer func() { st.cancel(); <-st.ended }()
		st.create(watchAll(from, true))
		for i := range keys { // these queue up behind the unread first response
			time.Sleep(5 * readTrip)
			s.delete(fmt.Sprint("k", i))
		}
		time.Sleep(time.Second)
		<-st.resps
		time.Sleep(time.Second)
		if n := d.fetches.Load(); n < 10 || n > 25 {
			s.t.Errorf("%d values of 10 KiB were fetched for a stream of 100 KiB", n)
		}
		s.awaitAll(st, from, prevKV)
	})
}

// TestReplaysShareFetches: watchers of one window fetch each previous version once, unless it is too large to cache.
// Reading ahead then wastes at most one fetch for each event.
func TestReplaysShareFetches(t *testing.T) {
	const keys, watchers = 50, 3
	for was, want := range map[string]int64{"old": keys, strings.Repeat("large", 20<<10): keys * watchers} {
		d := &distantSource{cold: true}
		withSource(t, Config{Memory: budget.New(4 << 20)}, d.over, func(s *service) {
			var from ids.Revision
			for _, value := range []string{was, "new"} {
				from = s.c.Current() + 1
				for i := range keys {
					s.put(fmt.Sprint("k", i), value)
				}
			}
			time.Sleep(time.Second)
			for range watchers {
				s.create(watchAll(from, true))
				s.awaitAll(s.fakeStream, from, prevKV)
			}
			if got := d.fetches.Load(); got < want || got > 2*want || want == keys && got != want {
				s.t.Errorf("previous value %.9q: %d fetches, want %d", was, got, want)
			}
		})
	}
}
