package watch

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/watch/internal/history"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// copying is like paused, but the stream's transport copies each value, and its client answers no ping.
func (s *service) copying(user string, req *pb.WatchCreateRequest) (st *fakeStream, end func()) {
	ctx := budget.WithParty(context.Background(), budget.Party{User: user})
	st = openStreamOf(budget.WithHandoff(ctx, &budget.Handoff{Copies: 1, Ping: frozen}), s.srv, 0)
	st.create(req)
	<-st.resps
	time.Sleep(10 * time.Millisecond)
	return st, func() { st.cancel(); <-st.ended }
}

func watchBytes(memory *budget.Broker) int64 {
	all, _ := memory.Usage()
	return all[budget.Watches].Granted
}

// frozen is the budget.Handoff.Ping of a client that never answers.
func frozen() <-chan struct{} { return nil }

// occupy takes all the memory for responses that a user may hold, until the returned function is called.
func occupy(memory *budget.Broker, user string, slow bool) (release func()) {
	var all []*budget.Response
	impatient, cancel := context.WithCancel(context.Background())
	cancel()
	for bytes := memory.Most(budget.Watches) / 16; bytes >= 16<<10; {
		r := memory.NewResponse(budget.Party{User: user}, &budget.Handoff{}, slow)
		all = append(all, r)
		before := memory.Granted(budget.Watches)
		if !r.Add(budget.Footprint{Private: bytes}) {
			_ = r.Reserve(impatient, bytes, time.Unix(int64(len(all)), 0)) // fills the bypass lane
		}
		if memory.Granted(budget.Watches) == before {
			bytes /= 2
		}
	}
	return func() {
		for _, r := range all {
			r.Release()
		}
	}
}

// TestPausedWatchersShareValue: 1,200 paused watchers of a 1 MB value hold it once, and delay nobody.
func TestPausedWatchersShareValue(t *testing.T) {
	memory := budget.New(256 << 20)
	inBubble(t, Config{Memory: memory}, func(s *service) {
		for range 1200 {
			_, end := s.paused("", &pb.WatchCreateRequest{Key: []byte("a")})
			defer end()
		}
		healthy, end := s.paused("", &pb.WatchCreateRequest{Key: []byte("a")})
		defer end()
		first := s.burst("a", 3, 1<<20)
		if bytes := watchBytes(memory); bytes < 3<<20 || bytes > 5<<20 || memory.Waiting(budget.Watches) > 0 {
			s.t.Errorf("%d bytes are counted, and %d streams wait", bytes, memory.Waiting(budget.Watches))
		}
		s.awaitRevisions(healthy, first, 3)
	})
}

// TestPausedWatchersWaitAsPositions: responses that share nothing stay within the budget. The rest of their watchers wait
// visibly, while their streams' other watches and other users continue. Each gets its event once its client reads.
func TestPausedWatchersWaitAsPositions(t *testing.T) {
	const clients, valueBytes = 100, 400 << 10
	memory := budget.New(64 << 20)
	inBubble(t, Config{Memory: memory}, func(s *service) {
		var paused []*fakeStream
		for range clients {
			st, end := s.copying("noisy", &pb.WatchCreateRequest{Key: []byte("a")})
			defer end()
			paused = append(paused, st)
		}
		other, endOther := s.copying("other", &pb.WatchCreateRequest{Key: []byte("b")})
		defer endOther()
		rev := s.burst("a", 1, valueBytes)
		time.Sleep(time.Minute)
		if bytes := watchBytes(memory); bytes > memory.Most(budget.Watches)/2 || memory.Waiting(budget.Watches) < clients/2 {
			s.t.Errorf("%d bytes are counted, and %d streams wait", bytes, memory.Waiting(budget.Watches))
		}
		if oldest := s.hub.Oldest(); oldest >= rev {
			s.t.Errorf("history is kept only above %d", oldest)
		}
		s.awaitRevisions(other, s.burst("b", 3, valueBytes), 3)

		late, endLate := s.copying("noisy", &pb.WatchCreateRequest{Key: []byte("c")})
		defer endLate()
		late.create(&pb.WatchCreateRequest{Key: []byte("lock")})
		<-late.resps
		time.Sleep(time.Second)
		large := s.burst("c", 1, valueBytes)
		late.progress()
		time.Sleep(time.Second)
		s.awaitRevisions(late, s.burst("lock", 1, 1), 1)

		for _, st := range paused {
			go func() {
				if r := <-st.resps; len(r.Events) != 1 || r.Events[0].Kv.ModRevision != int64(rev) {
					s.t.Errorf("got %.100s", short(r))
				}
			}()
		}
		begun := time.Now()
		s.awaitRevisions(late, large, 1)
		synctest.Wait()
		if bytes := watchBytes(memory); bytes != 0 || memory.Waiting(budget.Watches) != 0 || time.Since(begun) > time.Second {
			s.t.Errorf("after %v, %d bytes are counted, and %d streams wait", time.Since(begun), bytes, memory.Waiting(budget.Watches))
		}
	})
}

// TestCopyingWatchersWaitApart: stalled JSON or compressed watchers do not delay their user's other watchers.
func TestCopyingWatchersWaitApart(t *testing.T) {
	const valueBytes = 400 << 10
	memory := budget.New(64 << 20)
	inBubble(t, Config{Memory: memory}, func(s *service) {
		for range 60 {
			_, end := s.copying("", &pb.WatchCreateRequest{Key: []byte("a")})
			defer end()
		}
		healthy, end := s.paused("", &pb.WatchCreateRequest{Key: []byte("a")})
		defer end()
		s.awaitRevisions(healthy, s.burst("a", 3, valueBytes), 3)
		if memory.Waiting(budget.Watches) == 0 {
			s.t.Error("the stalled watchers have not filled their share")
		}
	})
}

// TestCanceledWatcherLeavesLine: a canceled watcher neither counts as waiting nor gets memory. The stream's next one does.
func TestCanceledWatcherLeavesLine(t *testing.T) {
	memory := budget.New(64 << 20)
	inBubble(t, Config{Memory: memory}, func(s *service) {
		st, end := s.paused("", &pb.WatchCreateRequest{Key: []byte("a"), WatchId: 1})
		defer end()
		st.create(&pb.WatchCreateRequest{Key: []byte("b"), WatchId: 2})
		<-st.resps
		st.create(&pb.WatchCreateRequest{Key: []byte("c"), WatchId: 3})
		<-st.resps
		time.Sleep(time.Second)
		release := occupy(memory, "", false)
		cancel := func(id int64, wantWaiting int) {
			st.drop(id)
			<-st.resps
			synctest.Wait()
			if waiting := memory.Waiting(budget.Watches); waiting != wantWaiting {
				s.t.Errorf("%d streams wait after watch %d was canceled, want %d", waiting, id, wantWaiting)
			}
		}
		s.burst("a", 1, 400<<10)
		time.Sleep(time.Second)
		cancel(1, 0)

		s.burst("b", 1, 400<<10)
		rev := s.burst("c", 1, 400<<10)
		time.Sleep(time.Second)
		cancel(2, 1)
		release()
		s.awaitRevisions(st, rev, 1)
		synctest.Wait()
		if bytes := watchBytes(memory); bytes != 0 {
			s.t.Errorf("%d bytes are still reserved", bytes)
		}
	})
}

// TestSmallEventsNeverWait: while a user's share is used up, a replay continues in small responses.
func TestSmallEventsNeverWait(t *testing.T) {
	memory := budget.New(64 << 20)
	inBubble(t, Config{Memory: memory}, func(s *service) {
		defer occupy(memory, "", false)()
		first := s.c.Current() + 1
		for i := range 300 {
			value := strings.Repeat("v", 1500+3*i) // some responses fill up in the middle of a revision
			s.c.write(op{key: fmt.Sprint("k", i), value: value}, op{key: "k", value: value})
		}
		s.resume([]*logical{prefixWatch("k", first, 0), prefixWatch("k", first, prevKV|fragment)}, 0)
	})
}

// TestResponsesBeyondBudget: responses that exceed all memory for watchers are sent, one at a time.
func TestResponsesBeyondBudget(t *testing.T) {
	const valueBytes = 1 << 20
	memory := budget.New(2 * valueBytes)
	inBubble(t, Config{Memory: memory}, func(s *service) {
		done := make(chan int)
		for range 3 {
			st, end := s.paused("", &pb.WatchCreateRequest{Key: []byte("a")})
			defer end()
			go func() {
				time.Sleep(2 * history.WindowKept)
				done <- s.drain(st).events
			}()
		}
		s.burst("a", 2, valueBytes)
		time.Sleep(history.WindowKept)
		if bytes := watchBytes(memory); bytes > valueBytes*3/2 || memory.Waiting(budget.Watches) != 2 {
			s.t.Errorf("%d bytes are counted, and %d streams wait", bytes, memory.Waiting(budget.Watches))
		}
		for range 3 {
			if got := <-done; got != 2 {
				s.t.Errorf("got %d of 2 events", got)
			}
		}
	})
}

// TestFragmentsWaitForMemory: nothing comes between the fragments of a revision, even if the next one has to wait.
func TestFragmentsWaitForMemory(t *testing.T) {
	memory := budget.New(64 << 20)
	inBubble(t, Config{Memory: memory, StreamBytes: 200 << 10}, func(s *service) {
		const keys = 50
		deletes := s.fill(keys, 20<<10)
		st, end := s.paused("", &pb.WatchCreateRequest{Key: []byte("k"), RangeEnd: []byte("l"), PrevKv: true, Fragment: true})
		defer end()
		st.create(&pb.WatchCreateRequest{Key: []byte("z"), WatchId: 9})
		<-st.resps
		time.Sleep(time.Second)
		s.c.write(deletes...)
		time.Sleep(time.Second)
		s.burst("z", 1, 1)
		release := occupy(memory, "", false)
		next := memory.NewResponse(budget.Party{}, &budget.Handoff{Ping: frozen}, false)
		ctx, leave := context.WithCancel(context.Background())
		go func() {
			defer next.Release()
			_ = next.Reserve(ctx, 1<<20, time.Now()) // so that the memory of the first fragment does not go to the second
		}()
		synctest.Wait()
		got := len((<-st.resps).Events)
		select {
		case r := <-st.resps:
			s.t.Fatalf("got %.100s without memory", short(r))
		case <-st.ctx.Done():
			s.t.Fatal("the stream has ended instead of waiting")
		case <-time.After(time.Minute):
		}
		leave()
		release()
		for got < keys {
			r := <-st.resps
			if got += len(r.Events); r.WatchId == 9 || r.Fragment != (got < keys) {
				s.t.Fatalf("got %.100s within the revision", short(r))
			}
		}
		s.awaitRevisions(st, s.c.Current(), 1)
	})
}
