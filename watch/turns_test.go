package watch

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/threshold"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// bytesUntil reads a stream until it has a response that matches each test, and returns the bytes before the last of them.
// Each watch must get its revisions in order.
func (s *service) bytesUntil(st *fakeStream, tests ...func(*pb.WatchResponse) bool) (bytes int) {
	s.t.Helper()
	headers := map[int64]int64{}
	for {
		select {
		case r := <-st.resps:
			if len(r.Events) > 0 && r.Events[0].Kv.ModRevision <= headers[r.WatchId] {
				s.t.Fatalf("watch %d got revision %d after %d", r.WatchId, r.Events[0].Kv.ModRevision, headers[r.WatchId])
			}
			headers[r.WatchId] = r.Header.Revision
			tests = slices.DeleteFunc(tests, func(matches func(*pb.WatchResponse) bool) bool { return matches(r) })
			if len(tests) == 0 {
				return bytes
			}
			bytes += proto.Size(r)
			synctest.Wait() // the client is slower than the node
		case <-time.After(time.Minute):
			s.t.Fatalf("%d responses did not arrive", len(tests))
		}
	}
}

func eventOf(id int64) func(*pb.WatchResponse) bool {
	return func(r *pb.WatchResponse) bool { return r.WatchId == id && len(r.Events) > 0 }
}

func creationOf(id int64) func(*pb.WatchResponse) bool {
	return func(r *pb.WatchResponse) bool { return r.WatchId == id && r.Created }
}

// TestBurstDoesNotDelayOtherWatches: after 100 MB for some watches of a stream, another one's event and a new one's
// confirmation come within 20 MB.
func TestBurstDoesNotDelayOtherWatches(t *testing.T) {
	for name, c := range map[string]struct {
		watches, events, bytes, leaderBytes int
		deletes                             bool
	}{
		"one watch":                 {watches: 1, events: 2000, bytes: 50_000, leaderBytes: 1},
		"large values":              {watches: 1, events: 70, bytes: 1400_000, leaderBytes: 1400_000},
		"many watches":              {watches: 20, events: 100, bytes: 50_000, leaderBytes: 50_000},
		"deletions of large values": {watches: 1, events: 200, bytes: 500_000, leaderBytes: 1, deletes: true},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, Config{}, func(s *service) {
				var deletes []op
				if c.deletes {
					deletes = s.fill(c.events, c.bytes)
				}
				st, end := s.paused("", &pb.WatchCreateRequest{Key: []byte("leader"), WatchId: 100})
				defer end()
				for range c.watches {
					st.create(&pb.WatchCreateRequest{Key: []byte("k"), RangeEnd: []byte("l"), PrevKv: c.deletes})
					<-st.resps
				}
				time.Sleep(time.Second)
				for _, o := range deletes {
					s.c.write(o)
					synctest.Wait()
				}
				if !c.deletes {
					s.burst("k", c.events, c.bytes)
				}
				s.burst("leader", 1, c.leaderBytes)
				st.create(&pb.WatchCreateRequest{Key: []byte("lock"), WatchId: 101})
				time.Sleep(time.Second)
				if bytes := s.bytesUntil(st, eventOf(100), creationOf(101)); bytes > 20e6 {
					s.t.Errorf("they came after %d bytes", bytes)
				}
			})
		})
	}
}

// TestProgressBesideBurst: a quiet watcher is notified although another one never lets the queue drain.
func TestProgressBesideBurst(t *testing.T) {
	inBubble(t, Config{ProgressInterval: time.Second}, func(s *service) {
		st, end := s.paused("", &pb.WatchCreateRequest{Key: []byte("a")})
		defer end()
		s.burst("a", 3, 1)
		st.create(&pb.WatchCreateRequest{Key: []byte("quiet"), WatchId: 7, ProgressNotify: true})
		for range 100 {
			s.burst("a", 1, 1)
			if r := <-st.resps; r.WatchId == 7 && !r.Created {
				return
			}
			time.Sleep(100 * time.Millisecond)
		}
		s.t.Error("no notification came in ten intervals")
	})
}

// TestBacklogIsScannedInSteps: a watcher of few keys gets exactly its events from a long backlog, although the steps end
// next to revisions with several of them. The backlog is freed as soon as it has.
func TestBacklogIsScannedInSteps(t *testing.T) {
	threshold.Set("watch.backlogScanMax", 8)
	threshold.Set("watch.ringEvents", 4)
	defer threshold.Reset()
	inBubble(t, Config{StreamBytes: 2000}, func(s *service) {
		l := prefixWatch("k", 2, 0)
		slow, end := s.paused("", l.request(1))
		defer end()
		time.Sleep(time.Second)
		before, rng := s.fallbacks(), rand.New(rand.NewPCG(1, 1))
		for i := range 1000 {
			ops := []op{{key: "other", value: "v"}}
			for j := 0; i%50 < 3 && j < 1+rng.IntN(20); j++ {
				ops = append(ops, op{key: fmt.Sprint("k", j), value: "v"})
			}
			s.c.write(ops...)
			synctest.Wait()
		}
		for silent := false; !silent; {
			select {
			case r := <-slow.resps:
				l.take(r)
			case <-time.After(time.Millisecond):
				silent = true
			}
		}
		if faults := (&model{c: s.c}).check(l); len(faults) > 0 {
			s.t.Error(faults)
		}
		if n, used := s.fallbacks()-before, s.hub.cfg.Buffers.Used(); n > 0 || used > 0 {
			s.t.Errorf("%d fallbacks to history, and %d bytes are still in use", n, used)
		}
	})
}

// TestBurstEvictsOwnBacklog: a tenant's bursts exceed the buffers in several ranges. Another tenant's backlog stays,
// although it is the largest single one for a while. Only the first tenant's watchers count as evicted.
func TestBurstEvictsOwnBacklog(t *testing.T) {
	inBubble(t, Config{BufferBytes: 8 << 20, StreamBytes: 50 << 10}, func(s *service) {
		quiet, end := s.paused("quiet", &pb.WatchCreateRequest{Key: []byte("z")})
		defer end()
		keys, noisy := []string{"a", "b", "c", "d"}, []*fakeStream{}
		for _, key := range keys {
			st, end := s.paused("noisy", &pb.WatchCreateRequest{Key: []byte(key)})
			defer end()
			noisy = append(noisy, st)
		}
		time.Sleep(time.Second)
		before := s.fallbacks()
		first := s.burst("z", 150, 10<<10)
		for range 300 {
			for _, key := range keys {
				s.burst(key, 1, 10<<10)
			}
		}
		if s.awaitRevisions(quiet, first, 150); s.fallbacks() > before {
			s.t.Error("the quiet tenant has read history")
		}
		for _, st := range noisy {
			if got := s.drain(st).events; got != 300 {
				s.t.Errorf("got %d of 300 events", got)
			}
		}
		evictions := count(s.hub.metrics.evictions)
		s.create(watchAll(1, false))
		if s.drain(s.fakeStream); evictions == 0 || count(s.hub.metrics.evictions) != evictions {
			s.t.Errorf("%d evictions, and %d after a replay", evictions, count(s.hub.metrics.evictions))
		}
	}, "b", "c", "d", "m")
}

// TestBurstInSharedRange: a tenant's burst overflows the backlog of a range that others use too. A neighbor that keeps up
// gets each event at once. One that was behind loses its place in the backlog, and gets all its events from history.
func TestBurstInSharedRange(t *testing.T) {
	inBubble(t, Config{BufferBytes: 2 << 20, StreamBytes: 50 << 10}, func(s *service) {
		synced, endSynced := s.paused("synced", &pb.WatchCreateRequest{Key: []byte("a")})
		defer endSynced()
		behind, endBehind := s.paused("behind", &pb.WatchCreateRequest{Key: []byte("b")})
		defer endBehind()
		_, endNoisy := s.paused("noisy", &pb.WatchCreateRequest{Key: []byte("c")})
		defer endNoisy()
		time.Sleep(time.Second)
		before := s.fallbacks()
		first := s.burst("b", 20, 10<<10)
		for range 30 {
			s.burst("c", 30, 10<<10)
			begun := time.Now()
			s.awaitRevisions(synced, s.burst("a", 3, 10<<10), 3)
			if took := time.Since(begun); took > 0 || s.fallbacks() > before {
				s.t.Fatalf("the synced neighbor waited %v, with %d reads of history", took, s.fallbacks()-before)
			}
		}
		s.awaitRevisions(behind, first, 20)
		if s.fallbacks() == before {
			s.t.Error("the backlog has not overflowed")
		}
	})
}

// TestSparseReadersOfLongBacklog: watchers of rarely written keys are behind a long backlog. A few of them scan it. Many read
// history instead, because each would scan all of it. Either way they get exactly their events.
func TestSparseReadersOfLongBacklog(t *testing.T) {
	const readersMax, eventsEach = 4, 11
	threshold.Set("watch.sparseReadersMax", readersMax)
	threshold.Set("watch.backlogScanMax", 8)
	threshold.Set("watch.ringEvents", 4)
	defer threshold.Reset()
	for _, readers := range []int{readersMax, 4 * readersMax} {
		inBubble(t, Config{StreamBytes: 2000}, func(s *service) {
			var streams []*fakeStream
			for range readers {
				st, end := s.paused("", &pb.WatchCreateRequest{Key: []byte("k")})
				defer end()
				streams = append(streams, st)
			}
			time.Sleep(time.Second)
			before := s.fallbacks()
			s.burst("k", eventsEach-1, 1000)
			s.burst("other", 500, 1)
			s.burst("k", 1, 1)
			for _, st := range streams {
				if got := s.drain(st).events; got != eventsEach {
					s.t.Errorf("one of %d readers got %d of %d events", readers, got, eventsEach)
				}
			}
			if history := s.fallbacks() > before; history != (readers > readersMax) {
				s.t.Errorf("%d readers have read history: %v", readers, history)
			}
		})
	}
}
