package watch

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/watch/internal/stream"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// TestHistoryWithoutMemory: the only worker for history finds no memory for one watcher. It still lets another one
// join, and the first gets its history once there is memory.
func TestHistoryWithoutMemory(t *testing.T) {
	cfg := Config{CatchUps: 1, WindowBytes: 100 << 10, Memory: budget.New(16 * 350 << 10)}
	inBubble(t, cfg, func(s *service) {
		s.put("a", "old")
		time.Sleep(time.Second) // a watcher that comes before the replica has applied the write gets it live
		all := cfg.Memory.Most(budget.CatchUps)
		cfg.Memory.Count(budget.CatchUps, all)
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), StartRevision: 1})
		s.want("0 @2 created")
		time.Sleep(time.Second)
		s.create(&pb.WatchCreateRequest{Key: []byte("x")})
		s.want("1 @2 created")
		time.Sleep(time.Second)
		s.put("x", "live")
		s.want("1 @3 x@3=live")
		// A blocked worker would delay only its own fan-in, because the other gets a spare one.
		ran := make(chan struct{}, 2)
		for _, m := range s.hub.runs() {
			s.hub.catchUps.Submit(m, func(context.Context) { ran <- struct{}{} })
		}
		if synctest.Wait(); len(ran) != 2 {
			t.Errorf("%d of 2 fan-ins can continue their catch-ups", len(ran))
		}
		cfg.Memory.Count(budget.CatchUps, -all)
		s.wantEvents("0", "a@2=old")
	}, "m")
}

// TestSlowClientYieldsMemory: a window that a slow client has not finished does not keep another watcher from reading
// history, and the slow client still gets all events.
func TestSlowClientYieldsMemory(t *testing.T) {
	cfg := Config{StreamBytes: 100 << 10, WindowBytes: 1 << 20, Memory: budget.New(16 * 4 << 20)}
	inBubble(t, cfg, func(s *service) {
		s.put("a", "1")
		for range 400 {
			s.put("k", strings.Repeat("v", 10<<10))
		}
		time.Sleep(time.Second)
		slow := openStream(s.srv, 0)
		defer func() { slow.cancel(); <-slow.ended }()
		cfg.Memory.Count(budget.CatchUps, cfg.Memory.Most(budget.CatchUps)-2*cfg.WindowBytes)
		slow.create(watchAll(1, false))
		time.Sleep(time.Second)
		if cfg.Memory.Has(budget.CatchUps, 2*cfg.WindowBytes) {
			t.Error("there is memory to read history")
		}
		begun := time.Now()
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), StartRevision: 1})
		s.want("0 @402 created")
		s.wantEvents("0", "a@2=1")
		if took := time.Since(begun); took > 0 {
			t.Errorf("the other watcher waited for %v", took)
		}
		s.awaitAll(slow, 1, 0)
	})
}

// TestWatcherLimit: watchers above the limit are rejected, the others keep working, and their memory is released
// when they are canceled or their stream ends.
func TestWatcherLimit(t *testing.T) {
	memory := budget.New(1 << 20)
	inBubble(t, Config{Memory: memory}, func(s *service) {
		large := &pb.WatchCreateRequest{Key: []byte("a"), RangeEnd: []byte(strings.Repeat("b", 50<<10))}
		s.create(large)
		s.want("0 @1 created")
		time.Sleep(time.Second) // the request keeps its memory a little longer than it takes to respond
		s.create(large)
		s.want("1 @1 created")
		s.create(large)
		if resp := <-s.resps; !resp.Canceled || resp.CancelReason != stream.ReasonNoMemory {
			t.Fatalf("the third watcher: %v", resp)
		}
		s.drop(0)
		s.want("0 @1 canceled")
		s.put("a", "v")
		s.want("1 @2 a@2=v")
		s.create(large)
		s.want("2 @2 created")
	}, "m")
	if all, _ := memory.Usage(); all[budget.Watchers].Granted != 0 {
		t.Errorf("%d bytes are still counted", all[budget.Watchers].Granted)
	}
}

// TestUsersShareWatchers: a user that holds all memory loses only as many watchers as another needs. The events that
// were queued for them are dropped, so no progress may be reported before the cancellation.
func TestUsersShareWatchers(t *testing.T) {
	memory := budget.New(1 << 20)
	inBubble(t, Config{Memory: memory}, func(s *service) {
		large := &pb.WatchCreateRequest{Key: []byte("a"), RangeEnd: []byte(strings.Repeat("b", 10<<10))}
		open := func(user string) *fakeStream {
			return openStreamOf(budget.WithParty(context.Background(), budget.Party{User: user}), s.srv, 0)
		}
		created := func(st *fakeStream) bool {
			st.create(large)
			time.Sleep(time.Second)
			return !(<-st.resps).Canceled
		}
		flood, quiet, watchers := open("flood"), open("quiet"), 0
		defer func() { flood.cancel(); quiet.cancel(); <-flood.ended; <-quiet.ended }()
		for created(flood) {
			watchers++
		}
		flood.create(large) // the sender blocks on this rejection
		time.Sleep(time.Second)
		s.put("a", "v")
		time.Sleep(time.Second)
		s.queueProgress(flood)
		if !created(quiet) {
			t.Error("the other user's watcher was rejected")
			return
		}
		<-flood.resps
		for range watchers - 1 {
			if resp := <-flood.resps; len(resp.Events) != 1 {
				t.Errorf("a remaining watcher got %v", resp)
			}
		}
		resp := <-flood.resps
		if resp.WatchId != int64(watchers-1) || resp.CancelReason != stream.ReasonNoMemory {
			t.Errorf("instead of the cancellation: %v", resp)
		}
		if resp.CompactRevision != 2 { // without one, etcd's Go client reports no error
			t.Errorf("the cancellation names revision %d, want that of the dropped put", resp.CompactRevision)
		}
	}, "m")
}

// TestRefusedWatchEvictsNone: on a full node, only a watcher that is created takes the place of another.
func TestRefusedWatchEvictsNone(t *testing.T) {
	inBubble(t, Config{Memory: budget.New(1 << 20)}, func(s *service) {
		open := func(user string) *fakeStream {
			return openStreamOf(budget.WithParty(context.Background(), budget.Party{User: user}), s.srv, 0)
		}
		created := func(st *fakeStream, key string, id, from int64) bool {
			st.create(&pb.WatchCreateRequest{Key: []byte(key), RangeEnd: []byte(strings.Repeat("b", 10<<10)), WatchId: id, StartRevision: from})
			time.Sleep(time.Second)
			return !(<-st.resps).Canceled
		}
		flood, quiet := open("flood"), open("quiet")
		defer func() { flood.cancel(); quiet.cancel(); <-flood.ended; <-quiet.ended }()
		for room := created(quiet, "a", 7, 0); room; {
			room = created(flood, "a", 0, 0)
		}
		if created(quiet, "z", 0, 0) || created(quiet, "a", 7, 0) || created(quiet, "a", 0, -1) {
			t.Error("an invalid watcher was created")
		}
		select {
		case resp := <-flood.resps:
			t.Errorf("a refused request caused %v", resp)
		default:
		}
	}, "m")
}
