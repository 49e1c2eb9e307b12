package watch

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/keyfilter"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// filteredSink filters events as another node does.
type filteredSink struct {
	Sink
	mu      sync.Mutex
	narrow  bool
	spans   keyfilter.Set
	applied keyfilter.Applied
	passed  atomic.Int64
}

func (f *filteredSink) Batch(b Batch) {
	f.mu.Lock()
	f.applied.Index = b.Index
	b.Events = slices.DeleteFunc(slices.Clone(b.Events), func(ev *Event) bool {
		skip := f.narrow && !f.spans.Contains(ev.Key)
		if skip {
			f.applied.Skipped = max(f.applied.Skipped, ev.Rev)
		}
		return skip
	})
	f.mu.Unlock()
	f.passed.Add(int64(len(b.Events)))
	f.Sink.Batch(b)
}

// subscribeFiltered returns a subscription whose filter calls and their responses each pass through network.
func subscribeFiltered(ctx context.Context, c *fakeCluster, d *ids.Descriptor, f *filteredSink, network func() error) (Subscription, error) {
	sub, err := c.Subscribe(ctx, d, f)
	sub.Filter = func(_ context.Context, all bool, changes []keyfilter.Change) (keyfilter.Applied, error) {
		if err := network(); err != nil {
			return keyfilter.Applied{}, err
		}
		f.mu.Lock()
		for _, change := range changes {
			f.spans.Apply(change)
		}
		applied := f.applied
		f.narrow = !all
		f.mu.Unlock()
		return applied, network()
	}
	return sub, err
}

var errLost = errors.New("the message was lost")

func (c *fakeCluster) unreliably() error {
	if !c.sleep(c.delay(10*time.Millisecond)) || c.n(40) == 0 {
		return errLost
	}
	return nil
}

// remoteCluster filters all feeds. A message about a filter takes a second.
type remoteCluster struct {
	*fakeCluster
	first atomic.Pointer[filteredSink]
	lose  atomic.Bool // the next message
	feeds atomic.Int64
}

func (c *remoteCluster) Subscribe(ctx context.Context, d *ids.Descriptor, sink Sink) (Subscription, error) {
	f := &filteredSink{Sink: sink}
	c.first.CompareAndSwap(nil, f)
	c.feeds.Add(1)
	return subscribeFiltered(ctx, c.fakeCluster, d, f, func() error {
		if time.Sleep(time.Second); c.lose.Swap(false) {
			return errLost
		}
		return nil
	})
}

// withRemoteRanges runs f once watcher 0 is synced. It watches "a", in the first of two ranges.
func withRemoteRanges(t *testing.T, f func(*service, *remoteCluster)) {
	c := &remoteCluster{}
	withSource(t, Config{}, func(fake *fakeCluster) Source { c.fakeCluster = fake; return c }, func(s *service) {
		s.create(&pb.WatchCreateRequest{Key: []byte("a")})
		s.want("0 @1 created")
		s.wantNothing()
		f(s, c)
	}, "m")
}

// TestOnlyWatchedEventsArrive: one feed serves any number of spans, and drops those whose watchers have left.
func TestOnlyWatchedEventsArrive(t *testing.T) {
	withRemoteRanges(t, func(s *service, c *remoteCluster) {
		for i := 1; i <= 5000; i++ {
			s.create(&pb.WatchCreateRequest{Key: fmt.Append(nil, "b", 2*i), StartRevision: 1})
			s.want(fmt.Sprint(i, " @1 created"))
		}
		s.drop(1)
		s.want("1 @1 canceled")
		s.wantNothing()
		for _, key := range []string{"b2", "b9999", "b10000"} {
			s.put(key, "v")
		}
		s.want("5000 @4 b10000@4=v")
		if feeds, events := c.feeds.Load(), c.first.Load().passed.Load(); feeds != 1 || events != 1 {
			s.t.Errorf("%d feeds have carried %d events, want one of each", feeds, events)
		}
	})
}

// TestEventsBeforeFilterChanges: a new watcher gets what the feed has skipped meanwhile, and delays no other watcher.
func TestEventsBeforeFilterChanges(t *testing.T) {
	for _, end := range []string{"c", "z"} { // in the same fan-in, and in one that shares the feed
		for _, lost := range []bool{false, true} {
			withRemoteRanges(t, func(s *service, c *remoteCluster) {
				c.lose.Store(lost)
				s.create(&pb.WatchCreateRequest{Key: []byte("b"), RangeEnd: []byte(end)})
				s.want("1 @1 created")
				synctest.Wait()
				s.put("b", "v")
				began := time.Now()
				if s.putAndAwait("a"); time.Since(began) > 0 {
					s.t.Errorf("the other watcher has waited for %v", time.Since(began))
				}
				time.Sleep(time.Minute)
				if len(s.resps) == 0 {
					s.t.Fatal("the skipped event is lost")
				}
				s.wantEvents("1", "b@2=v")
				s.wantNothing()
				s.put("b", "w")
				s.want("1 @4 b@4=w")
			})
		}
	}
}

// TestSkippedByFormerFeed: the recent events of a fan-in stay incomplete when its feed is replaced.
func TestSkippedByFormerFeed(t *testing.T) {
	withRemoteRanges(t, func(s *service, c *remoteCluster) {
		s.put("b", "v")
		s.putAndAwait("a")
		c.endFeeds(c.ranges[0], false)
		s.wantNothing()
		s.create(&pb.WatchCreateRequest{Key: []byte("b"), StartRevision: 2})
		s.want("1 @3 created")
		s.want("1 @3 b@2=v")
	})
}
