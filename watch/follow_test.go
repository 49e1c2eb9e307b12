package watch

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/follow"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// remoteWrites is a node that learns of writes only by asking the sequencer.
type remoteWrites struct {
	*fakeCluster
	known, confirms atomic.Int64
	refreshTakes    time.Duration
}

func (s *remoteWrites) Current() ids.Revision { return ids.Revision(max(s.known.Load(), 1)) }

func (s *remoteWrites) Confirm(ctx context.Context) (current, floor ids.Revision, err error) {
	current, floor, err = s.fakeCluster.Confirm(ctx)
	s.confirms.Add(1)
	s.known.Store(int64(current))
	return current, floor, err
}

func (s *remoteWrites) Refresh(ctx context.Context) {
	time.Sleep(s.refreshTakes)
	_, _, _ = s.Confirm(ctx)
}

func (s *remoteWrites) wrap(c *fakeCluster) Source {
	s.fakeCluster = c
	return s
}

// wantSoon is want for a response that must come long before a client would repeat its progress request.
func (s *service) wantSoon(form string) {
	s.t.Helper()
	begun := time.Now()
	s.want(form)
	if took := time.Since(begun); took > 20*time.Millisecond {
		s.t.Fatalf("%s came after %v", form, took)
	}
}

// askRepeatedly makes the stream follow. It requests progress at the current revision, and after each of some writes.
func (s *service) askRepeatedly() {
	s.t.Helper()
	for i := range follow.RequestsMin {
		if i > 0 {
			s.put("z", "1")
		}
		s.progress()
		s.want(fmt.Sprint("-1 @", s.c.Current()))
	}
}

// Kubernetes' storage tests expect a watcher to stay at the revision of its first or second progress request.
func TestFewRequestsGetOnlyTheirResponses(t *testing.T) {
	inBubble(t, Config{}, func(s *service) {
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), ProgressNotify: true})
		s.want("0 @1 created")
		for range follow.RequestsMin - 1 {
			revision := s.put("x", "1")
			for range 3 { // the client repeats its request
				s.progress()
				s.want(fmt.Sprint("-1 @", revision))
			}
		}
		s.put("x", "1")
		s.wantNothing()
	})
}

func TestCreatedIncludesRemoteWrites(t *testing.T) {
	var src remoteWrites
	withSource(t, Config{}, src.wrap, func(s *service) {
		for id := range 3 {
			revision := s.put("x", "1")
			s.create(&pb.WatchCreateRequest{Key: []byte("a"), StartRevision: int64(revision)})
			s.want(fmt.Sprintf("%d @%d created", id, revision))
		}
	})
}

// While a creation waits for the sequencer, the stream's other watchers get their events. The creations that arrive
// meanwhile wait only once more.
func TestCreationWaitsAlone(t *testing.T) {
	const creations = 10
	src := remoteWrites{refreshTakes: 200 * time.Millisecond}
	withSource(t, Config{}, src.wrap, func(s *service) {
		s.create(&pb.WatchCreateRequest{Key: []byte("a")})
		s.want("0 @1 created")
		time.Sleep(time.Second)
		begun := time.Now()
		for range creations {
			s.create(&pb.WatchCreateRequest{Key: []byte("b"), StartRevision: 1})
		}
		s.put("a", "1")
		s.wantSoon("0 @2 a@2=1")
		for id := 1; id <= creations; id++ {
			s.want(fmt.Sprint(id, " @2 created"))
		}
		if took := time.Since(begun); took >= 3*src.refreshTakes {
			t.Errorf("%d creations took %v, want at most two exchanges of %v", creations, took, src.refreshTakes)
		}
	})
}

func TestProgressFollowsRequest(t *testing.T) {
	var src remoteWrites
	withSource(t, Config{}, src.wrap, func(s *service) {
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), ProgressNotify: true})
		s.want("0 @1 created")
		s.create(&pb.WatchCreateRequest{Key: []byte("a2")}) // it must get no notifications
		s.want("1 @1 created")
		s.put("x", "1")
		s.wantNothing() // nobody waits yet

		s.askRepeatedly()
		for range 10 {
			time.Sleep(follow.Period / 20) // nothing is sent while the store is idle
			s.wantSoon(fmt.Sprint("0 @", s.put("x", "1")))
		}

		time.Sleep(follow.Period)
		confirms := src.confirms.Load()
		s.put("x", "1")
		s.wantNothing()
		if n := src.confirms.Load() - confirms; n > 0 {
			t.Errorf("asked the sequencer %d times after the period", n)
		}
	}, "b")
}

func TestProgressFollowsOnlyNotifiableWatchers(t *testing.T) {
	var src remoteWrites
	withSource(t, Config{}, src.wrap, func(s *service) {
		s.create(&pb.WatchCreateRequest{Key: []byte("a")})
		s.want("0 @1 created")
		s.askRepeatedly()
		confirms := src.confirms.Load()
		s.put("x", "1")
		s.wantNothing()
		if n := src.confirms.Load() - confirms; n > 0 {
			t.Errorf("asked the sequencer %d times for a stream without progress_notify", n)
		}
	})
}

func TestProgressFollowsUnansweredRequest(t *testing.T) {
	inBubble(t, Config{}, func(s *service) {
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), ProgressNotify: true})
		s.want("0 @1 created")
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), ProgressNotify: true, StartRevision: 100})
		s.want("1 @1 created")
		time.Sleep(time.Second)
		for range follow.RequestsMin {
			time.Sleep(follow.Period / 10)
			s.put("x", "1")
			s.progress() // the watcher that starts in the future prevents a response
		}
		s.wantSoon("0 @4")
		s.put("x", "1")
		s.wantSoon("0 @5")
		s.wantNothing()
	})
}

// An event waits for a range without a leader. Its watcher gets no progress meanwhile, but the stream's other one does.
func TestFollowingNeverOvertakesEvent(t *testing.T) {
	inBubble(t, Config{}, func(s *service) {
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), RangeEnd: []byte("z"), ProgressNotify: true})
		s.want("0 @1 created")
		s.create(&pb.WatchCreateRequest{Key: []byte("a2"), ProgressNotify: true})
		s.want("1 @1 created")
		s.askRepeatedly()
		s.setLeaderless(1, true)
		s.put("a", "1")
		s.wantSoon("1 @4")
		time.Sleep(follow.Period / 2)
		s.put("a3", "1")
		s.wantSoon("1 @5")
		s.wantNothing()
		s.setLeaderless(1, false)
		s.wantEvents("0", "a@4=1 a3@5=1")
		s.want("0 @5")
	}, "m")
}

// Notifications do not pile up for a client that does not read.
func TestFollowingPausedClient(t *testing.T) {
	inBubble(t, Config{}, func(s *service) {
		paused := openStream(s.srv, 0)
		defer func() { paused.cancel(); <-paused.ended }()
		paused.create(&pb.WatchCreateRequest{Key: []byte("a"), ProgressNotify: true})
		<-paused.resps
		for range follow.RequestsMin {
			s.put("x", "1")
			paused.progress()
			<-paused.resps
		}
		var last ids.Revision
		for range 50 {
			last = s.put("x", "1")
			time.Sleep(follow.Period / 100)
		}
		responses := 1
		for (<-paused.resps).Header.Revision < int64(last) {
			responses++
		}
		if responses > 3 {
			t.Errorf("the client got %d notifications after its pause, want at most 3", responses)
		}
	})
}
