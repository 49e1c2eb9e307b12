package watch

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// withTransport returns a stream whose client reads only when the test does, and what its transport sees.
func (s *service) withTransport(user string) (st *fakeStream, transport *budget.Handoff, end func()) {
	transport = &budget.Handoff{}
	ctx := budget.WithParty(context.Background(), budget.Party{User: user})
	st = openStreamOf(budget.WithHandoff(ctx, transport), s.srv, 0)
	return st, transport, func() { st.cancel(); <-st.ended }
}

// readSlowly takes one response every 20 s, and reports the number of events once it has got so many.
func readSlowly(st *fakeStream, events int, done chan<- int) {
	got := 0
	for got < events {
		select {
		case <-time.After(20 * time.Second):
		case <-st.ctx.Done():
			return
		}
		select {
		case r := <-st.resps:
			got += len(r.Events)
		default: // a client cannot read ahead of a response that the node has yet to send
		}
	}
	done <- got
}

// TestFastClientBesideSlowOnes: more slow clients than fit the memory delay no fast one, and all get their events.
func TestFastClientBesideSlowOnes(t *testing.T) {
	const clients, valueBytes = 100, 250 << 10
	for name, c := range map[string]struct {
		replay    bool
		slowUser  string
		fastBytes int
	}{
		"replays of the same user":       {replay: true, fastBytes: valueBytes},
		"live watchers of another user":  {slowUser: "slow", fastBytes: valueBytes},
		"live watchers of the same user": {fastBytes: 20_000},
	} {
		t.Run(name, func(t *testing.T) {
			memory := budget.New(64 << 20)
			inBubble(t, Config{Memory: memory}, func(s *service) {
				done := make(chan int, clients)
				for i := range clients {
					req := &pb.WatchCreateRequest{Key: fmt.Append(nil, "slow", i)}
					if c.replay {
						req.StartRevision = int64(s.burst(string(req.Key), 3, valueBytes))
					}
					st, end := s.paused(c.slowUser, req)
					defer end()
					if !c.replay {
						s.burst(string(req.Key), 3, valueBytes)
					}
					go readSlowly(st, 3, done)
				}
				fast, end := s.paused("", &pb.WatchCreateRequest{Key: []byte("fast")})
				defer end()
				for range 3 {
					time.Sleep(7 * time.Second)
					begun := time.Now()
					waiting := memory.Waiting(budget.Watches)
					s.awaitRevisions(fast, s.burst("fast", 1, c.fastBytes), 1)
					if took := time.Since(begun); took > time.Second || waiting == 0 {
						s.t.Errorf("beside %d waiting streams, the event took %v", waiting, took)
					}
				}
				for i := range clients {
					select {
					case <-done:
					case <-time.After(time.Hour):
						s.t.Fatalf("only %d slow clients have all their events", i)
					}
				}
			})
		})
	}
}

// TestReplayBesidePausedReplays: paused replays of its own user do not delay a client that reads, and stay within the budget.
func TestReplayBesidePausedReplays(t *testing.T) {
	const valueBytes, events = 400 << 10, 3
	for name, c := range map[string]struct {
		clients int
		apart   time.Duration
		ping    func() <-chan struct{}
	}{
		"frozen processes, at once":    {clients: 1200, ping: frozen},
		"frozen processes, one by one": {clients: 60, apart: time.Second, ping: frozen},
		"blocked applications":         {clients: 1200},
	} {
		t.Run(name, func(t *testing.T) {
			memory := budget.New(64 << 20)
			inBubble(t, Config{Memory: memory}, func(s *service) {
				large := s.burst("large", 1, valueBytes)
				other := s.burst("other", events, valueBytes)
				replay := func(key string, from ids.Revision, ping func() <-chan struct{}) *fakeStream {
					transport := &budget.Handoff{Copies: 1, Ping: ping} // with copies, the responses cannot share their memory
					st := openStreamOf(budget.WithHandoff(context.Background(), transport), s.srv, 0)
					st.create(&pb.WatchCreateRequest{Key: []byte(key), StartRevision: int64(from)})
					<-st.resps
					return st
				}
				for range c.clients {
					st := replay("large", large, c.ping)
					defer func() { st.cancel(); <-st.ended }()
					time.Sleep(c.apart)
				}
				time.Sleep(5 * time.Second)
				if bytes, waiting := watchBytes(memory), memory.Waiting(budget.Watches); bytes > memory.Most(budget.Watches)/2 || waiting == 0 {
					s.t.Errorf("%d bytes are counted, and %d streams wait", bytes, waiting)
				}

				begun := time.Now()
				fast := replay("other", other, nil)
				defer func() { fast.cancel(); <-fast.ended }()
				s.awaitRevisions(fast, other, events)
				if took := time.Since(begun); took > time.Second {
					s.t.Errorf("the replay took %v", took)
				}
			})
		})
	}
}

// TestSlowClientWaitsApart: after a large response that took long, a stream's next one needs the memory for slow ones.
func TestSlowClientWaitsApart(t *testing.T) {
	memory := budget.New(64 << 20)
	inBubble(t, Config{Memory: memory}, func(s *service) {
		defer occupy(memory, "", true)()
		st, end := s.paused("", &pb.WatchCreateRequest{Key: []byte("a")})
		defer end()
		first := s.burst("a", 3, 100<<10)
		s.awaitRevisions(st, first, 1)
		time.Sleep(2 * time.Second)
		s.awaitRevisions(st, first+1, 1)
		synctest.Wait()
		if memory.Waiting(budget.Watches) != 1 {
			s.t.Error("the third response does not wait")
		}
	})
}

// TestWaitingReplayDelaysNothing: while a replay waits for memory, its stream creates, serves and cancels other watchers.
func TestWaitingReplayDelaysNothing(t *testing.T) {
	const valueBytes = 400 << 10
	memory := budget.New(64 << 20)
	inBubble(t, Config{Memory: memory}, func(s *service) {
		old := s.burst("old", 1, valueBytes)
		releaseSlow := occupy(memory, "", true)
		st, end := s.paused("", &pb.WatchCreateRequest{Key: []byte("old"), StartRevision: int64(old)})
		defer end()
		st.create(&pb.WatchCreateRequest{Key: []byte("live"), WatchId: 1})
		s.bytesUntil(st, creationOf(1))
		s.awaitRevisions(st, s.burst("live", 1, valueBytes), 1)

		releasePrompt := occupy(memory, "", false) // now both watchers wait, but not behind each other
		live := s.burst("live", 1, valueBytes)
		time.Sleep(time.Second)
		releasePrompt()
		s.awaitRevisions(st, live, 1)
		st.drop(1)
		if r := <-st.resps; !r.Canceled {
			s.t.Errorf("got %.100s instead of the cancellation", short(r))
		}
		releaseSlow()
		s.awaitRevisions(st, old, 1)
	})
}

// TestUnusedReservationExpires: a client that freezes while its watcher waits does not keep the memory that it is given.
func TestUnusedReservationExpires(t *testing.T) {
	memory := budget.New(64 << 20)
	inBubble(t, Config{Memory: memory}, func(s *service) {
		release := occupy(memory, "", false)
		st, end := s.paused("", &pb.WatchCreateRequest{Key: []byte("a")})
		defer end()
		rev := s.burst("a", 1, 400<<10)
		st.create(&pb.WatchCreateRequest{Key: []byte("b"), WatchId: 1}) // the sender blocks on the response
		time.Sleep(time.Second)
		release()
		for _, want := range []bool{true, false} {
			time.Sleep(8 * time.Second)
			if reserved := watchBytes(memory) > s.hub.cfg.Buffers.Used(); reserved != want {
				s.t.Errorf("memory is reserved: %v", reserved)
			}
		}
		<-st.resps
		s.awaitRevisions(st, rev, 1)
	})
}

// TestStreamOwesReplay: the transport must not end a stream whose client could then skip history, or a cancellation.
func TestStreamOwesReplay(t *testing.T) {
	const valueBytes = 400 << 10
	for name, c := range map[string]struct {
		key                    string
		fromNow                bool
		hangs, waits, compacts bool
		cancels                bool
		want                   bool
	}{
		"a live watcher":                     {key: "a", fromNow: true},
		"a canceled live watcher":            {key: "a", fromNow: true, cancels: true},
		"a replay without events":            {key: "b"},
		"a replay in the transport":          {key: "a", want: true},
		"a replay that is being read":        {key: "a", hangs: true, want: true},
		"a replay that waits for memory":     {key: "a", waits: true, want: true},
		"a replay that is compacted":         {key: "a", compacts: true, want: true},
		"a replay that is canceled early on": {key: "a", hangs: true, cancels: true, want: true},
	} {
		t.Run(name, func(t *testing.T) {
			memory, src := budget.New(64<<20), &hanging{}
			withSource(t, Config{Memory: memory}, src.over, func(s *service) {
				req := &pb.WatchCreateRequest{Key: []byte(c.key), StartRevision: int64(s.burst("a", 2, valueBytes))}
				if c.fromNow {
					req.StartRevision = 0
				}
				if c.waits {
					defer occupy(memory, "", true)()
				}
				if c.compacts {
					s.c.compact(s.c.Current())
				}
				time.Sleep(time.Second)
				src.hang.Store(c.hangs)
				defer src.hang.Store(false)
				st, transport, end := s.withTransport("")
				defer end()
				st.create(req)
				<-st.resps
				if c.cancels {
					st.drop(0)
				}
				s.burst(c.key, 1, valueBytes)
				time.Sleep(2 * time.Second)
				if owes := *transport.Owes.Load(); owes() != c.want {
					s.t.Errorf("the stream owes a replay: %v", !c.want)
				}
			})
		})
	}
}

// TestBufferedReplayStaysOwed: a paused client's buffers take several responses, and would lose them with the stream. So
// the stream stays protected, however late they come, and also once the responses are live ones.
func TestBufferedReplayStaysOwed(t *testing.T) {
	const responses, valueBytes = 3, 400 << 10
	memory := budget.New(64 << 20)
	inBubble(t, Config{Memory: memory}, func(s *service) {
		first := s.burst("a", 1, 100)
		s.burst("a", responses, valueBytes)
		release := occupy(memory, "", true)
		st, transport, end := s.withTransport("")
		defer end()
		st.create(&pb.WatchCreateRequest{Key: []byte("a"), StartRevision: int64(first)})
		<-st.resps
		s.awaitRevisions(st, first, 1)
		time.Sleep(5 * time.Second)
		release()
		owes := *transport.Owes.Load()
		for i := range ids.Revision(2 * responses) {
			if i >= responses {
				s.burst("a", 1, valueBytes)
			}
			time.Sleep(time.Minute)
			if !owes() {
				s.t.Errorf("the stream may be ended at large response %d", i)
			}
			s.awaitRevisions(st, first+1+i, 1)
		}
	})
}

// TestOnlyStartOfReplayIsSlow: a client that has taken more than its buffers hold no longer waits behind slow ones, until
// it asks for another replay.
func TestOnlyStartOfReplayIsSlow(t *testing.T) {
	const events, valueBytes = 16, 400 << 10
	memory := budget.New(256 << 20)
	inBubble(t, Config{Memory: memory}, func(s *service) {
		first := s.burst("a", events, valueBytes)
		req := &pb.WatchCreateRequest{Key: []byte("a"), StartRevision: int64(first)}
		st, end := s.paused("", req)
		defer end()
		s.awaitRevisions(st, first, events-4)
		synctest.Wait()
		defer occupy(memory, "", true)()
		s.awaitRevisions(st, first+events-4, 4)

		st.create(req)
		<-st.resps
		time.Sleep(time.Second)
		if memory.Waiting(budget.Watches) != 1 {
			s.t.Error("the second replay does not wait")
		}
	})
}

// wantResponses checks the revisions and headers of a stream's next responses.
func (s *service) wantResponses(st *fakeStream, forms ...string) {
	s.t.Helper()
	for _, form := range forms {
		if got := short(<-st.resps); got != form {
			s.t.Fatalf("got  %.200s\nwant %s", got, form)
		}
	}
}

// TestOneResponsePerRevision: revisions that are released together are not merged, but they share a flush.
func TestOneResponsePerRevision(t *testing.T) {
	for _, previous := range []bool{false, true} {
		inBubble(t, Config{}, func(s *service) {
			st, transport, end := s.withTransport("")
			defer end()
			st.create(watchAll(0, previous))
			<-st.resps
			time.Sleep(time.Second)
			s.setLeaderless(1, true)
			s.put("a", "1")
			s.c.write(op{key: "b", value: "1"}, op{key: "c", value: "1"})
			s.put("d", "1")
			time.Sleep(time.Second)
			s.setLeaderless(1, false)
			time.Sleep(time.Second)
			for i, form := range []string{"0 @2 a@2=1", "0 @3 b@3=1 c@3=1", "0 @4 d@4=1"} {
				synctest.Wait()
				if more := i < 2; transport.More != more {
					s.t.Errorf("%s is flushed: %v", form, !transport.More)
				}
				s.wantResponses(st, form)
			}
		}, "m")
	}
}

// TestOnlyEarlierHistoryIsMerged: a new watcher's catch-up merges the revisions before its creation, and no later ones.
func TestOnlyEarlierHistoryIsMerged(t *testing.T) {
	src := &hanging{}
	withSource(t, Config{}, src.over, func(s *service) {
		s.put("a", "1")
		s.put("a", "2")
		time.Sleep(time.Second)
		src.hang.Store(true)
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), StartRevision: 2})
		s.want("0 @3 created")
		s.put("a", "3")
		s.put("a", "4")
		time.Sleep(time.Second)
		src.hang.Store(false)
		s.wantResponses(s.fakeStream, "0 @3 a@2=1 a@3=2", "0 @4 a@4=3", "0 @5 a@5=4")
	})
}

// TestLaggingWatcherIsMergedUntilSynced: a watcher whose stream was full catches up in large responses.
func TestLaggingWatcherIsMergedUntilSynced(t *testing.T) {
	inBubble(t, Config{StreamBytes: 10 << 10}, func(s *service) {
		st, end := s.paused("", watchAll(0, false))
		defer end()
		time.Sleep(time.Second)
		responses := func(events int) (n int) {
			s.setLeaderless(1, true)
			s.burst("a", events, 100)
			s.setLeaderless(1, false)
			time.Sleep(time.Second)
			for ; events > 0; n++ {
				events -= len((<-st.resps).Events)
			}
			time.Sleep(time.Second)
			return n
		}
		if n := responses(1000); n > 200 {
			s.t.Errorf("1,000 revisions for a full stream took %d responses", n)
		}
		if n := responses(20); n != 20 {
			s.t.Errorf("afterwards, 20 revisions took %d responses", n)
		}
	}, "m")
}
