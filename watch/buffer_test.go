package watch

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/stream"
	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// paused returns a user's stream with a synced watcher. Its client reads only when the test does.
func (s *service) paused(user string, req *pb.WatchCreateRequest) (st *fakeStream, end func()) {
	st = openStreamOf(budget.WithParty(context.Background(), budget.Party{User: user}), s.srv, 0)
	st.create(req)
	<-st.resps
	time.Sleep(10 * time.Millisecond)
	return st, func() { st.cancel(); <-st.ended }
}

// burst writes a key n times without a pause for clients, and returns the first revision.
func (s *service) burst(key string, n, bytes int) ids.Revision {
	first, value := s.c.Current()+1, strings.Repeat("v", bytes)
	for range n {
		s.put(key, value)
		synctest.Wait()
	}
	return first
}

// awaitRevisions receives one event for each of n consecutive revisions, and no progress before that.
func (s *service) awaitRevisions(st *fakeStream, first ids.Revision, n int) {
	s.t.Helper()
	for next := int64(first); next < int64(first)+int64(n); {
		select {
		case r := <-st.resps:
			if len(r.Events) == 0 {
				s.t.Fatalf("got %s before revision %d", short(r), next)
			}
			for _, ev := range r.Events {
				if next++; ev.Kv.ModRevision != next-1 {
					s.t.Fatalf("got revision %d, want %d", ev.Kv.ModRevision, next-1)
				}
			}
		case <-time.After(time.Minute):
			s.t.Fatalf("revision %d did not arrive", next)
		}
	}
}

// fallbacks counts the reads of history, and the spills and restarted feeds that lead to them.
func (s *service) fallbacks() int {
	m := s.hub.metrics
	return count(m.windows) + count(m.spills) + count(m.resubscriptions)
}

func count(c prometheus.Counter) int {
	var d dto.Metric
	_ = c.Write(&d)
	return int(d.GetCounter().GetValue())
}

// TestBurstStaysLive: 50 MB wait at each stage on their way to 20 watchers, and none reads history.
func TestBurstStaysLive(t *testing.T) {
	stages := map[string]func(s *service) (resume func()){
		"stream": func(*service) func() { return func() {} },
		"fan-in": func(s *service) func() {
			leaderless := func(yes bool) {
				s.c.mu.Lock()
				defer s.c.mu.Unlock()
				s.c.ranges[1].leaderless = yes
			}
			leaderless(true)
			return func() { leaderless(false) }
		},
		"inbox": func(s *service) func() {
			m := s.hub.runs()[0]
			m.queued.Store(true) // as if all workers were busy
			return func() { s.hub.run.push(m) }
		},
	}
	for name, stall := range stages {
		for _, bytes := range []int{100 << 10, 1400 << 10} {
			t.Run(fmt.Sprint(name, "/", bytes), func(t *testing.T) {
				inBubble(t, Config{Memory: budget.New(1 << 30)}, func(s *service) {
					var streams []*fakeStream
					for range 20 {
						st, end := s.paused("", watchAll(0, false))
						defer end()
						streams = append(streams, st)
					}
					before, resume, n := s.fallbacks(), stall(s), 50<<20/bytes
					first := s.burst("a", n, bytes)
					time.Sleep(3 * time.Second)
					if used := s.hub.cfg.Buffers.Used(); used < 45<<20 || used > 55<<20 {
						s.t.Errorf("%d bytes are counted", used)
					}
					resume()
					time.Sleep(time.Second)
					for _, st := range streams {
						s.awaitRevisions(st, first, n)
					}
					if n := s.fallbacks() - before; n > 0 {
						s.t.Errorf("%d fallbacks to history", n)
					}
				}, "m")
			})
		}
	}
}

// TestSplitStaysLive: a watcher that moves to another fan-in under load takes what it has missed from memory.
func TestSplitStaysLive(t *testing.T) {
	withSource(t, Config{}, (&distantSource{}).over, func(s *service) {
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), PrevKv: true})
		s.want("0 @1 created")
		time.Sleep(time.Second)
		before, old := count(s.hub.metrics.windows), s.hub.runs()[0]
		s.c.split("m")
		time.Sleep(rehomeAfter - 10*readTrip)
		for range 100 {
			s.burst("a", 1, 100<<10)
			time.Sleep(readTrip / 3)
		}
		s.awaitRevisions(s.fakeStream, 2, 100)
		if n := count(s.hub.metrics.windows) - before; n > 0 || old.wanted.Load() {
			t.Errorf("%d windows were read; the watcher has stayed: %v", n, old.wanted.Load())
		}
	})
}

// TestStalledStreamsCostOnlyThemselves: in turn, many streams stall with more events than the node has
// memory. Bursts for another stream stay live, whoever it belongs to, and the stalled ones later get all their events.
func TestStalledStreamsCostOnlyThemselves(t *testing.T) {
	const limit = 4 << 20
	for name, c := range map[string]struct {
		cfg            Config
		stalled, other string
		pause          time.Duration
	}{
		"buffer bytes":   {cfg: Config{BufferBytes: limit}, pause: 2 * time.Second},
		"memory limit":   {cfg: Config{Memory: budget.New(4 * limit)}, pause: 2 * time.Second},
		"another tenant": {cfg: Config{BufferBytes: limit}, stalled: "a", other: "b"},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, c.cfg, func(s *service) {
				healthy, end := s.paused(c.other, &pb.WatchCreateRequest{Key: []byte("x")})
				defer end()
				stalled := map[*fakeStream]ids.Revision{}
				for i := range 30 {
					key := fmt.Sprint("k", i)
					st, end := s.paused(c.stalled, &pb.WatchCreateRequest{Key: []byte(key)})
					defer end()
					stalled[st] = s.burst(key, 30, 10<<10)
					time.Sleep(c.pause)
					before := s.fallbacks()
					first := s.burst("x", 100, 10<<10)
					if used := s.hub.cfg.Buffers.Used(); used > limit {
						s.t.Errorf("%d bytes are buffered", used)
					}
					if s.awaitRevisions(healthy, first, 100); s.fallbacks() > before {
						s.t.Fatalf("beside %d stalled streams, the other one has read history", i+1)
					}
				}
				for st, first := range stalled {
					s.awaitRevisions(st, first, 30)
				}
			})
		})
	}
}

// evicted returns a stream that is sending the first of ten events, and has lost the others.
func (s *service) evicted(req *pb.WatchCreateRequest, before func(*fakeStream)) (st *fakeStream, first ids.Revision, end func()) {
	st, end = s.paused("", req)
	first = s.burst("a", 10, 10<<10)
	before(st)
	s.hub.streams.Each((*stream.Stream).Evict)
	return st, first, end
}

// TestEvictionLeavesNoGap: an evicted watcher gets neither later events nor progress before the dropped ones, and their
// history is kept.
func TestEvictionLeavesNoGap(t *testing.T) {
	inBubble(t, Config{}, func(s *service) {
		req := &pb.WatchCreateRequest{Key: []byte("a"), ProgressNotify: true}
		slow, first, end := s.evicted(req, func(slow *fakeStream) {
			if oldest := s.hub.Oldest(); oldest != 2 {
				t.Errorf("before the eviction, history is kept above %d, want 2", oldest)
			}
			s.hub.streams.Each(func(st *stream.Stream) { st.Follow(11) }) // progress of the watcher alone
			s.queueProgress(slow)
		})
		defer end()
		if oldest, used := s.hub.Oldest(), s.hub.cfg.Buffers.Used(); oldest != first || used != 0 {
			t.Errorf("history is kept above %d, want %d; %d bytes are in use", oldest, first, used)
		}
		s.burst("a", 5, 1)
		s.awaitRevisions(slow, first, 15)
	})
}

// TestEvictionOfHeldWatcher: a watcher that is held when its sender reaches the gap continues at the first event that
// either has dropped.
func TestEvictionOfHeldWatcher(t *testing.T) {
	r := newRights()
	inBubble(t, Config{Guard: r}, func(s *service) {
		slow, end := s.paused("", &pb.WatchCreateRequest{Key: []byte("a")})
		defer end()
		slow.create(&pb.WatchCreateRequest{Key: []byte("b")}) // the sender blocks on the response
		time.Sleep(10 * time.Millisecond)
		first := s.burst("a", 10, 10<<10)
		s.hub.streams.Each((*stream.Stream).Evict)
		s.revoke(r, "a")
		<-slow.resps
		synctest.Wait()
		s.grant(r)
		s.awaitRevisions(slow, first, 10)
	})
}

// TestWaitingEventsLeaveTheirEntries: neither a queue nor a backlog keeps the log entry of a small event in memory.
func TestWaitingEventsLeaveTheirEntries(t *testing.T) {
	inBubble(t, Config{StreamBytes: 10 << 10}, func(s *service) {
		slow, end := s.paused("", watchAll(0, false))
		defer end()
		const events = 500
		first := s.burst("a", events, 100)
		applied := s.c.expected(ids.UserSpace, first, 0)
		for got := 0; got < events; {
			for _, ev := range (<-slow.resps).Events {
				if entry := applied[got]; &ev.Kv.Value[0] == &entry.Value[0] || &ev.Kv.Key[0] == &entry.Key[1] {
					s.t.Fatalf("revision %d shares memory with its entry", entry.Rev)
				}
				got++
			}
		}
	})
}

// TestWaitingEventsDropPreviousValues: the previous values that another stream has fetched do not pile up beyond the buffers
// behind a paused client, neither for deletions in its queue nor for updates in the backlog.
func TestWaitingEventsDropPreviousValues(t *testing.T) {
	const keys, valueBytes = 200, 100 << 10
	for name, deletes := range map[string]bool{"deletions": true, "updates": false} {
		t.Run(name, func(t *testing.T) {
			cfg := Config{StreamBytes: 1 << 20, BufferBytes: keys * valueBytes / 4}
			inBubble(t, cfg, func(s *service) {
				ops := s.fill(keys, valueBytes)
				slow, end := s.paused("", watchAll(0, true))
				defer end()
				s.create(watchAll(0, true))
				time.Sleep(time.Second)
				first := s.c.Current() + 1
				for _, o := range ops {
					if !deletes {
						o = op{key: o.key, value: strings.Repeat("w", valueBytes)}
					}
					s.c.write(o)
					synctest.Wait()
				}
				s.awaitAll(slow, first, prevKV)
				time.Sleep(2 * backlogKept)
				if used := s.hub.cfg.Buffers.Used(); used != 0 {
					s.t.Errorf("%d bytes are still charged", used)
				}
				s.c.mu.Lock()
				defer s.c.mu.Unlock()
				if kept := 2*keys - s.c.previous; kept > keys/2 { // the paused stream has fetched the others again
					s.t.Errorf("%d previous values were kept", kept)
				}
			})
		})
	}
}

// TestReplayDoesNotFillBuffers: a client that asks for much history and reads none of it holds only StreamBytes.
func TestReplayDoesNotFillBuffers(t *testing.T) {
	inBubble(t, Config{}, func(s *service) {
		first := s.burst("a", 200, 100<<10)
		time.Sleep(time.Second)
		slow, end := s.paused("", watchAll(first, false))
		defer end()
		time.Sleep(time.Second)
		if n := s.hub.streams.Buffered(); n > s.hub.cfg.StreamBytes {
			t.Errorf("%d bytes are queued", n)
		}
		s.awaitRevisions(slow, first, 200)
	})
}

// TestReplayBesideLongQueue: a watcher catches up although another one keeps their stream's queue long.
func TestReplayBesideLongQueue(t *testing.T) {
	// With the shortest queues the other watcher stays synced, and with the longest it falls behind too.
	for queued := 30; queued <= 60; queued += 5 {
		t.Run(fmt.Sprint(queued, " events"), func(t *testing.T) { replayBesideQueue(t, queued) })
	}
}

func replayBesideQueue(t *testing.T, queued int) {
	const bytes = 100 << 10
	inBubble(t, Config{}, func(s *service) {
		first := s.burst("b", 50, bytes)
		s.burst("b", 1, 5<<20) // exceeds StreamBytes by itself
		s.burst("b", 49, bytes)
		slow, end := s.paused("", &pb.WatchCreateRequest{Key: []byte("a")})
		defer end()
		s.burst("a", queued, bytes)
		slow.create(&pb.WatchCreateRequest{Key: []byte("b"), StartRevision: int64(first)})
		time.Sleep(time.Second)
		if n := s.hub.streams.Buffered(); n > int64(queued+1)*bytes+s.hub.cfg.StreamBytes {
			s.t.Errorf("%d bytes are queued", n)
		}
		for live, next := 0, int64(first); next < int64(first)+100; {
			for _, ev := range (<-slow.resps).Events {
				if string(ev.Kv.Key) == "a" {
					s.burst("a", 1, bytes) // the client is exactly as fast as the writer
					live++
				} else if next++; ev.Kv.ModRevision != next-1 {
					s.t.Fatalf("got revision %d, want %d", ev.Kv.ModRevision, next-1)
				}
			}
			if live > 600 {
				s.t.Fatalf("after %d live events, the replay is at revision %d", live, next)
			}
		}
	})
}

// TestLagOfQueuedEvents: the metrics show a client that has stopped reading, although its watcher is still synced.
func TestLagOfQueuedEvents(t *testing.T) {
	inBubble(t, Config{}, func(s *service) {
		st, end := s.paused("", watchAll(0, false))
		defer end()
		first := s.burst("a", 10, 100)
		time.Sleep(time.Minute)
		if late, lag := s.hub.Late(), s.hub.lag(); late < 55*time.Second || lag != 10 {
			s.t.Errorf("a paused client lags by %v and %v revisions, want a minute and 10", late, lag)
		}
		s.awaitRevisions(st, first, 10)
		synctest.Wait()
		if late, lag := s.hub.Late(), s.hub.lag(); late != 0 || lag != 0 {
			s.t.Errorf("a client that has all events lags by %v and %v revisions", late, lag)
		}
	})
}
