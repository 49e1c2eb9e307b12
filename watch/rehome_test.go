package watch

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// lostLeft is a source that can fail the history reads of the first range, and locate single keys as before a split.
type lostLeft struct {
	Source
	lost  atomic.Bool
	stale atomic.Pointer[ids.Descriptor]
}

func (s *lostLeft) over(c *fakeCluster) Source {
	s.Source = c
	return s
}

func (s *lostLeft) Locate(ctx context.Context, span ids.Span) ([]*ids.Descriptor, error) {
	if d := s.stale.Load(); d != nil && string(span.End) == string(ids.Next(span.Start)) {
		return []*ids.Descriptor{d}, nil
	}
	return s.Source.Locate(ctx, span)
}

func (s *lostLeft) VersionsOf(ctx context.Context, r RangeRead, from, to ids.Revision, previous bool, fn func(*Event) bool) error {
	if s.lost.Load() && r.Range.Span.Contains(ids.UserSpace.Start) {
		return &ids.UnavailableError{Range: r.Range.ID, Reason: "no replica responds"}
	}
	return s.Source.VersionsOf(ctx, r, from, to, previous, fn)
}

// TestWaitingWatcherLeavesLostHalf: a range splits at m, and its left half holds the fan-in back for good. A watcher
// of the right half gets its events, whatever it was waiting for.
func TestWaitingWatcherLeavesLostHalf(t *testing.T) {
	t.Run("the start of the fan-in", func(t *testing.T) {
		src := &lostLeft{}
		withSource(t, Config{}, src.over, func(s *service) {
			src.lost.Store(true)
			s.create(&pb.WatchCreateRequest{Key: []byte("z")})
			s.want("0 @1 created")
			time.Sleep(time.Second)
			s.c.split("m")
			s.put("z", "1")
			s.want("0 @2 z@2=1")
		})
	})
	t.Run("dropped events", func(t *testing.T) {
		const bound = 4 << 10
		src := &lostLeft{}
		withSource(t, Config{FanInBytes: bound}, src.over, func(s *service) {
			s.create(&pb.WatchCreateRequest{Key: []byte("z")})
			s.want("0 @1 created")
			time.Sleep(time.Second)
			src.lost.Store(true)
			s.c.split("m")
			for range 4 {
				s.put("y", strings.Repeat("v", bound/2))
				time.Sleep(rehomeAfter / 10)
			}
			s.put("z", "1")
			s.want("0 @6 z@6=1")
		})
	})
}

// TestStaleWatcherLeavesLostHalf: a watcher that has missed a split enters a fan-in that was created after it.
func TestStaleWatcherLeavesLostHalf(t *testing.T) {
	src := &lostLeft{}
	withSource(t, Config{}, src.over, func(s *service) {
		src.stale.Store(s.c.ranges[0].desc)
		s.c.split("m")
		synctest.Wait()
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), RangeEnd: []byte{0}})
		s.want("0 @1 created")
		time.Sleep(time.Second)
		s.create(&pb.WatchCreateRequest{Key: []byte("z")})
		s.want("1 @1 created")
		s.setLeaderless(0, true)
		s.put("z", "1")
		s.want("1 @2 z@2=1")
	})
}

// TestHerdLeavesLostHalf: watchers that have missed a split share a fan-in over both halves. Reading their history does
// not depend on the half that they do not watch.
func TestHerdLeavesLostHalf(t *testing.T) {
	src := &lostLeft{}
	withSource(t, Config{}, src.over, func(s *service) {
		var herd []*logical
		for i := range 20 {
			key := fmt.Sprint("z", i)
			herd = append(herd, keyWatch(key, s.put(key, "v"), 0))
		}
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), RangeEnd: []byte{0}}) // keeps the fan-in
		s.want("0 @21 created")
		time.Sleep(time.Second)
		src.stale.Store(s.c.ranges[0].desc)
		src.lost.Store(true)
		s.c.split("m")
		s.resume(herd, time.Millisecond)
	})
}

// TestMissedEventCancelsJoiningWatcher: the watcher must not get another chance to move, because no other fan-in knows
// of the event.
func TestMissedEventCancelsJoiningWatcher(t *testing.T) {
	src := &lostLeft{}
	withSource(t, Config{}, src.over, func(s *service) {
		late := s.put("other", "v")
		src.lost.Store(true)
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), RangeEnd: []byte{0}, StartRevision: int64(late)})
		s.want("0 @2 created")
		synctest.Wait()
		s.c.mu.Lock()
		v := s.c.makeLocked(op{key: "z", value: "v"}, late, 1)
		s.c.ranges[1].appendLocked(&entry{versions: []*version{v}})
		s.c.mu.Unlock()
		s.want("0 @0 canceled compacted 2")
	}, "m")
}

// TestOldestSeesMovers: the history of a watcher is kept while it is between two fan-ins.
func TestOldestSeesMovers(t *testing.T) {
	for _, waiting := range []bool{true, false} {
		src := &lostLeft{}
		withSource(t, Config{}, src.over, func(s *service) {
			s.put("other", "v")
			src.lost.Store(waiting)
			s.create(&pb.WatchCreateRequest{Key: []byte("a"), StartRevision: 2})
			s.want("0 @2 created")
			time.Sleep(time.Second)
			before, m := s.hub.Oldest(), s.hub.runs()[0]
			m.mu.Lock()
			movers := m.takeMoversLocked(func(w *watcher) (mover, bool) { return mover{descs: m.rangesLocked(w)}, true })
			m.mu.Unlock()
			src.lost.Store(false)
			s.put("a", "1")
			time.Sleep(time.Second)
			if got := s.hub.Oldest(); got != before {
				t.Errorf("waiting %v: the oldest revision rose from %d to %d", waiting, before, got)
			}
			s.hub.move(movers, start{})
			s.want("0 @3 a@3=1")
		})
	}
}
