package watch

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/budget"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// hanging is a source whose reads of the keys below m never end while it is set to hang.
type hanging struct {
	Source
	hang  atomic.Bool
	reads atomic.Int32 // that hang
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

func (s *hanging) Versions(
	ctx context.Context, d *ids.Descriptor, span ids.Span, from, to ids.Revision, index uint64, fn func(*Event) bool,
) error {
	if err := s.wait(ctx, span.Start); err != nil {
		return err
	}
	return s.Source.Versions(ctx, d, span, from, to, index, fn)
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
		for range 50 {
			s.put("x", strings.Repeat("v", 100<<10))
		}
		time.Sleep(2 * blockedAfter)
		if !memory.Has(budget.Watches, 1<<20) {
			t.Error("other watchers have no memory")
		}
		finish()
		s.awaitAll(all, 1, 0)
	})
}
