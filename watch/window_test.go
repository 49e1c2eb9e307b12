package watch

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/history"
)

// herd returns watches that resume the span of one, from different revisions.
func (m *model) herd(rng *rand.Rand, n int) (watches []*logical) {
	span := m.randomWatch(rng).span
	for range n {
		l := m.randomWatch(rng)
		l.span, l.lo, l.history = span, 1+ids.Revision(rng.Int64N(int64(m.c.Current()))), true
		watches = append(watches, l)
	}
	return watches
}

// countingSource is a distant source that counts the reads of passes, and the events that they return.
type countingSource struct {
	distantSource
	reads, events atomic.Int64
}

func (s *countingSource) over(c *fakeCluster) Source {
	s.fakeCluster = c
	return s
}

func (s *countingSource) VersionsOf(ctx context.Context, r RangeRead, from, to ids.Revision, previous bool, fn func(*Event) bool) error {
	if to <= s.Current() {
		s.reads.Add(1)
	}
	return s.distantSource.VersionsOf(ctx, r, from, to, previous, func(ev *Event) bool {
		s.events.Add(1)
		return fn(ev)
	})
}

// resume creates watchers, with a pause after each, and checks that each gets exactly its history.
func (s *service) resume(watches []*logical, pause time.Duration) {
	s.t.Helper()
	time.Sleep(time.Second) // for the replicas to apply their logs
	st := openStream(s.srv, 0)
	defer func() { st.cancel(); <-st.ended }()
	go func() {
		for i, l := range watches {
			st.create(l.request(int64(i + 1)))
			time.Sleep(pause)
		}
	}()
	for quiet := false; !quiet; {
		select {
		case r := <-st.resps:
			watches[r.WatchId-1].take(r)
		case <-time.After(pause + time.Second):
			quiet = true
		}
	}
	m := &model{c: s.c}
	for _, l := range watches {
		if faults := m.check(l); len(faults) > 0 || l.floor > 0 {
			s.t.Fatalf("%v from %d, compacted at %d: %.300v", l.span, l.lo, l.floor, faults)
		}
	}
}

func prefixWatch(prefix string, from ids.Revision, flags uint8) *logical {
	return &logical{span: ids.UserSpan([]byte(prefix), []byte(prefix+"~")), lo: from, flags: flags}
}

func keyWatch(key string, from ids.Revision, flags uint8) *logical {
	return &logical{span: ids.UserSpan([]byte(key), nil), lo: from, flags: flags}
}

// TestHerdSharesHistory: the reads for watchers that resume together do not grow with their number, whether they
// come at once or one by one, each further behind than the last.
func TestHerdSharesHistory(t *testing.T) {
	const watchers, ranges = 200, 4
	key := func(i int) string { return fmt.Sprintf("k%d/%03d", i%ranges, i) }
	for _, single := range []bool{false, true} {
		for _, flags := range []uint8{0, prevKV} {
			for _, pause := range []time.Duration{0, 5 * readTrip} {
				src := &countingSource{}
				withSource(t, Config{}, src.over, func(s *service) {
					for i := range 3 * watchers {
						s.put(key(i%watchers), fmt.Sprint(i))
					}
					var watches []*logical
					for i := range watchers {
						from := s.c.Current() - ids.Revision(2*i)
						if watches = append(watches, prefixWatch("k", from, flags)); single {
							watches[i] = keyWatch(key(i), from, flags)
						}
					}
					s.resume(watches, pause)
					reads, events, fetches := src.reads.Load(), src.events.Load(), src.fetches.Load()
					if reads > 12*ranges || events > 4*watchers || fetches > 0 {
						s.t.Errorf("single keys %v, flags %d, pause %v: %d reads of %d events, %d fetches",
							single, flags, pause, reads, events, fetches)
					}
				}, "k1", "k2", "k3")
			}
		}
	}
}

// TestHerdSkipsEarlierBulkLoad: reading back on behalf of later watchers stops short of history that none needs.
func TestHerdSkipsEarlierBulkLoad(t *testing.T) {
	const loaded, watchers, ranges = 600, 130, 4
	src := &countingSource{}
	withSource(t, Config{}, src.over, func(s *service) {
		for i := range loaded {
			s.put(fmt.Sprintf("k%d/%03d", i%ranges, i), strings.Repeat("v", 32<<10))
		}
		for i := range 3 * watchers {
			s.put("other", fmt.Sprint(i))
		}
		s.put("k0/last", "")
		var watches []*logical
		for i := range watchers {
			watches = append(watches, prefixWatch("k", s.c.Current()-ids.Revision(1+3*i), 0))
		}
		s.resume(watches, 5*readTrip)
		if reads, events := src.reads.Load(), src.events.Load(); reads > 25*ranges || events > loaded/4 {
			s.t.Errorf("%d reads of %d events", reads, events)
		}
	}, "k1", "k2", "k3")
}

// TestFewWatchersReadOwnKeys: a few watchers of quiet keys do not read the history of their busy range.
func TestFewWatchersReadOwnKeys(t *testing.T) {
	src := &countingSource{}
	withSource(t, Config{}, src.over, func(s *service) {
		var watches []*logical
		for i := range 10 {
			watches = append(watches, keyWatch(fmt.Sprint("k", i), s.put(fmt.Sprint("k", i), "v"), 0))
		}
		for range 2000 {
			s.put("busy", strings.Repeat("v", 4<<10))
		}
		s.resume(watches, 5*readTrip)
		if n := src.events.Load(); n > 120 {
			s.t.Errorf("%d events were read for 10", n)
		}
	})
}

// TestWindowBelowPhysicalFloor: a window may begin below its reader's position. If that part is gone, the reader
// still gets its events.
func TestWindowBelowPhysicalFloor(t *testing.T) {
	withSource(t, Config{}, (&countingSource{}).over, func(s *service) {
		for i := range 100 {
			s.put("k", fmt.Sprint(i))
		}
		s.c.mu.Lock()
		s.c.ranges[0].gone = 40 // this node has not heard of the compaction yet
		s.c.mu.Unlock()
		s.resume([]*logical{keyWatch("k", 90, 0), keyWatch("k", 50, 0)}, 5*readTrip)
	})
}

// TestMissedEventDropsWindows: a watcher that is created after a range recovery finds the late event, although its
// revision was cached without it.
func TestMissedEventDropsWindows(t *testing.T) {
	inBubble(t, Config{}, func(s *service) {
		s.put("k1", "v")
		late := s.put("other", "v")
		s.put("k3", "v")
		s.resume([]*logical{prefixWatch("k", 1, 0)}, 0)
		s.c.mu.Lock()
		v := s.c.makeLocked(op{key: "k2", value: "v"}, late, 1)
		s.c.ranges[0].appendLocked(&entry{versions: []*version{v}})
		s.c.mu.Unlock()
		time.Sleep(time.Millisecond)
		s.create(prefixWatch("k", 1, 0).request(1))
		s.want("1 @4 created")
		s.wantEvents("1", "k1@2=v k2@3=v k3@4=v")
	})
}

// TestWindowsAreBounded: the cache stays within its budget while watchers of many spans read more than that, and is
// empty once they are synced.
func TestWindowsAreBounded(t *testing.T) {
	cfg, src := Config{HistoryBytes: 200 << 10, WindowBytes: 10 << 10}, &hookedSource{}
	withSource(t, cfg, src.over, func(s *service) {
		src.onRead = func(ids.Span) error {
			if n, _ := s.hub.history.Bytes(); n > cfg.HistoryBytes {
				s.t.Errorf("%d bytes are cached", n)
			}
			return nil
		}
		var watches []*logical
		for i := range 1000 {
			if rev := s.put(fmt.Sprint("k", i%10), strings.Repeat("v", 1000)); i < 10 {
				watches = append(watches, keyWatch(fmt.Sprint("k", i), rev, 0))
			}
		}
		s.resume(watches, 0)
		time.Sleep(history.WindowKept + ageEvery)
		if _, n := s.hub.history.Bytes(); n != 0 {
			s.t.Errorf("%d bytes are still lent", n)
		}
	})
}
