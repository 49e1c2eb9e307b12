package watch

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/stream"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// hanging is a source whose reads of the keys below m never end while it is set to hang.
type hanging struct {
	Source
	hang  atomic.Bool
	reads atomic.Int32  // that hang
	delay time.Duration // of each read of a previous version
}

func (s *hanging) over(c *fakeCluster) Source {
	s.Source = c
	return s
}

func (s *hanging) wait(ctx context.Context, key []byte) error {
	s.reads.Add(1)
	defer s.reads.Add(-1)
	for s.hang.Load() && string(ids.EtcdKey(key)) < "m" && ctx.Err() == nil {
		time.Sleep(10 * time.Millisecond)
	}
	return ctx.Err()
}

func (s *hanging) VersionsOf(ctx context.Context, r RangeRead, from, to ids.Revision, previous bool, fn func(*Event) bool) error {
	if err := s.wait(ctx, r.Span.Start); err != nil {
		return err
	}
	return s.Source.VersionsOf(ctx, r, from, to, previous, fn)
}

func (s *hanging) Previous(ctx context.Context, d *ids.Descriptor, key []byte, rev ids.Revision) (*Event, error) {
	clock.Sleep(ctx, s.delay)
	if err := s.wait(ctx, key); err != nil {
		return nil, err
	}
	return s.Source.Previous(ctx, d, key, rev)
}

// TestLostRangesLeaveWorkers: reads of lost ranges occupy all workers for history and for subscriptions. A watcher of
// another range still gets both.
func TestLostRangesLeaveWorkers(t *testing.T) {
	src := &hanging{}
	withSource(t, Config{CatchUps: 2, Joins: 2}, src.over, func(s *service) {
		s.put("x", "1")
		time.Sleep(time.Second)
		for i, key := range []string{"a", "a1", "a2", "a3", "a4", "a5", "b", "c", "d", "x"} {
			s.create(&pb.WatchCreateRequest{Key: []byte(key), StartRevision: int64(min(i, 1)), PrevKv: i%2 == 0})
			s.want(fmt.Sprint(i, " @2 created"))
			time.Sleep(time.Second)
			src.hang.Store(true)
		}
		s.want("9 @2 x@2=1")
		if n := src.reads.Load(); n != 5 {
			t.Errorf("%d reads hang, want two for the first range and one for each other", n)
		}
	}, "b", "c", "d", "m")
}

// TestBlockedFanInYieldsMemory: events that wait for a lost range do not keep the memory of other watchers.
func TestBlockedFanInYieldsMemory(t *testing.T) {
	memory := budget.New(16 << 20)
	inBubble(t, Config{Memory: memory}, func(s *service) {
		all := openStream(s.srv, 0)
		defer func() { all.cancel(); <-all.ended }()
		all.create(watchAll(1, false))
		time.Sleep(time.Second)
		finish := s.loseAnchor("a")
		s.burst("x", 28, 100<<10) // these fit
		time.Sleep(2 * blockedAfter)
		if !s.hub.cfg.Buffers.Fits(2 << 20) {
			t.Error("other watchers have no memory")
		}
		finish()
		s.awaitAll(all, 1, 0)
	})
}

// TestHalfPublishedSplit: one half of a split cannot be located. Old and new watchers of the other half get their events,
// on the same stream. The others miss nothing.
func TestHalfPublishedSplit(t *testing.T) {
	for lost, healthy := range map[string]string{"a": "z", "z": "a"} {
		inBubble(t, Config{}, func(s *service) {
			s.create(&pb.WatchCreateRequest{Key: []byte("a"), RangeEnd: []byte{0}})
			s.want("0 @1 created")
			s.create(&pb.WatchCreateRequest{Key: []byte(healthy)})
			s.want("1 @1 created")
			time.Sleep(time.Second)
			publish := s.c.splitUnlisted("m", lost)
			s.put(lost, "1")
			s.put(healthy, "1")
			s.want("1 @3 " + healthy + "@3=1")
			s.create(&pb.WatchCreateRequest{Key: []byte(lost + "2")})
			s.want("2 @3 created")
			s.create(&pb.WatchCreateRequest{Key: []byte(healthy), StartRevision: 1})
			s.want("3 @3 created")
			s.want("3 @3 " + healthy + "@3=1")
			s.wantNothing()
			time.Sleep(2 * blockedAfter)
			if n, _ := s.hub.Stalled(); n != 2 {
				t.Errorf("%d watchers are stalled, want the old and the new one of the unknown half", n)
			}
			publish()
			s.wantEvents("0", lost+"@2=1 "+healthy+"@3=1")
			s.drop(0)
			s.want("0 @3 canceled")
			s.put(lost+"2", "1")
			s.want("2 @4 " + lost + "2@4=1")
		})
	}
}

// TestLostPreviousVersion: a watcher waits for a previous version from a lost range. Another on the same stream gets its
// events. The first gets no later events and no progress meanwhile, and everything afterwards.
func TestLostPreviousVersion(t *testing.T) {
	src := &hanging{}
	withSource(t, Config{}, src.over, func(s *service) {
		s.put("a", "1")
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), RangeEnd: []byte("c"), PrevKv: true})
		s.want("0 @2 created")
		s.create(&pb.WatchCreateRequest{Key: []byte("x")})
		s.want("1 @2 created")
		time.Sleep(time.Second)
		src.hang.Store(true)
		for _, key := range []string{"a", "b", "x"} {
			s.put(key, "2")
			time.Sleep(100 * time.Millisecond)
		}
		s.queueProgress(s.fakeStream)
		s.want("1 @5 x@5=2")
		s.wantNothing()
		if oldest := s.hub.Oldest(); oldest != 2 {
			t.Errorf("history is kept from %d, want 2", oldest)
		}
		src.hang.Store(false)
		s.wantEvents("0", "a@3=2<1@2 b@4=2")
	}, "m")
}

// TestSlowPreviousVersion: a watcher advances even if every fetch takes longer than its stream would wait.
func TestSlowPreviousVersion(t *testing.T) {
	src := &hanging{delay: 2 * time.Duration(stream.FetchWaitMs.Get()) * time.Millisecond}
	withSource(t, Config{}, src.over, func(s *service) {
		s.put("a", "1")
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), PrevKv: true})
		s.want("0 @2 created")
		s.put("a", "2")
		s.want("0 @3 a@3=2<1@2")
	})
}
