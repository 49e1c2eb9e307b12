package watch

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/event"
	"github.com/pontoon-kv/pontoon/watch/internal/history"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// withSource is inBubble with a wrapper between the hub and the cluster.
func withSource(t *testing.T, cfg Config, wrap func(*fakeCluster) Source, f func(s *service), bounds ...string) {
	synctest.Test(t, func(t *testing.T) {
		s := newServiceOver(t, cfg, wrap, bounds...)
		defer s.close()
		f(s)
	})
}

// TestEndedFanInForgetsCatchUps: the catch-up of a watcher that waited for an ended fan-in is not kept for
// ever.
func TestEndedFanInForgetsCatchUps(t *testing.T) {
	inBubble(t, Config{}, func(s *service) {
		s.setLeaderless(1, true)
		for i := range 10 {
			s.create(&pb.WatchCreateRequest{WatchId: int64(i + 1), Key: []byte("a"), RangeEnd: []byte{0}})
			s.want(fmt.Sprintf("%d @1 created", i+1))
			s.drop(int64(i + 1))
			s.want(fmt.Sprintf("%d @1 canceled", i+1))
		}
		time.Sleep(time.Minute)
		s.hub.slow.Lock()
		defer s.hub.slow.Unlock()
		s.hub.mu.Lock()
		defer s.hub.mu.Unlock()
		if n := len(s.hub.slow.catchUps); n > 0 || len(s.hub.mu.fanIns) > 0 {
			t.Errorf("%d catch-ups of canceled watchers are left, %d fan-ins", n, len(s.hub.mu.fanIns))
		}
	}, "m")
}

// oneRevision is a history with a single revision that has very many events.
type oneRevision struct {
	*fakeCluster
	n int
}

func (s oneRevision) VersionsOf(_ context.Context, _ RangeRead, _, _ ids.Revision, _ bool, fn func(*Event) bool) error {
	for i := range s.n {
		if !fn(&Event{Key: ids.UserKey(fmt.Appendf(nil, "k%07d", i)), Rev: 10, Op: uint32(i), Tombstone: true}) {
			return nil
		}
	}
	return nil
}

// TestCatchUpOverLargeRevision: the cost of reading a revision that is larger than a window is linear in its
// events, not quadratic.
func TestCatchUpOverLargeRevision(t *testing.T) {
	src := oneRevision{newFake(1), 60000}
	defer src.close()
	hub, err := New(complete(Config{}), src)
	if err != nil {
		t.Fatal(err)
	}
	defer hub.Close()
	span := ids.UserSpan([]byte("k"), []byte("l"))
	begun := time.Now()
	cursor := history.NewCursor(nil, history.Selection{Key: string(span.Start), End: string(span.End)})
	win, _ := hub.history.NewSet().Find(&cursor, 9, 10, 0)
	pass := win.NewPass(&cursor, 9, []RangeRead{{Span: span}})
	defer pass.Close()
	if _, err = pass.Read(context.Background()); err != nil {
		t.Fatal(err)
	}
	var events []*Event
	content, _ := pass.Publish()
	content.Each(&cursor, 9, func(ev *Event, _ *event.Released) bool {
		events = append(events, ev)
		return true
	})
	if took := time.Since(begun); err != nil || len(events) != src.n || took > 10*time.Second {
		t.Errorf("%d of %d events after %v, %v", len(events), src.n, took, err)
	}
}

// lateNews is a source whose Locate is slow, so its ranges may have changed when the answer comes. As the
// contract demands, a leader refuses a claim on an old descriptor of its range.
type lateNews struct {
	*fakeCluster
	slow chan struct{} // if not nil, Locate waits for it
}

func (s *lateNews) Locate(ctx context.Context, span ids.Span) ([]*ids.Descriptor, error) {
	s.mu.Lock()
	slow := s.slow
	s.mu.Unlock()
	ds, err := s.fakeCluster.Locate(ctx, span)
	if slow != nil {
		<-slow
	}
	return ds, err
}

func (s *lateNews) Resolve(ds []*ids.Descriptor, done func(Claim)) {
	for _, d := range ds {
		if _, err := s.find(d); err != nil {
			done(Claim{Range: d.ID, Err: err})
			continue
		}
		s.fakeCluster.Resolve([]*ids.Descriptor{d}, done)
	}
}

// TestOutdatedRangeJoinsNewFeed: a watcher comes with an old descriptor of a range that was split. The node
// already has a feed of the left part. The resolved revisions of that feed say nothing about the keys that
// the range has lost.
func TestOutdatedRangeJoinsNewFeed(t *testing.T) {
	src := &lateNews{}
	withSource(t, Config{}, func(c *fakeCluster) Source { src.fakeCluster = c; return src }, func(s *service) {
		// The first client watches [a, z), which is two ranges.
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), RangeEnd: []byte{0}})
		s.want("0 @1 created")
		synctest.Wait()
		// The second client watches [c, z), which is the second range. The answer of Locate comes late.
		slow := make(chan struct{})
		s.c.mu.Lock()
		src.slow = slow
		s.c.mu.Unlock()
		other := openStream(s.srv, 16)
		defer func() { other.cancel(); <-other.ended }()
		other.create(&pb.WatchCreateRequest{Key: []byte("c"), RangeEnd: []byte{0}})
		if got := short(<-other.resps); got != "0 @1 created" {
			t.Fatal(got)
		}
		synctest.Wait()
		s.c.mu.Lock()
		src.slow = nil
		s.c.mu.Unlock()
		s.c.split("m")
		synctest.Wait() // the node has a feed of [b, m) and one of [m, z)

		// The replica of [m, z) is slightly behind: x is committed and not applied here.
		applied := false
		s.c.mu.Lock()
		v := s.c.makeLocked(op{key: "x", value: "lost?"}, s.c.current+1, 0)
		s.c.current++
		s.c.rangeOf(string(ids.UserKey([]byte("x")))).appendLocked(&entry{versions: []*version{v}, after: func() bool { return applied }})
		s.c.mu.Unlock()

		close(slow)
		synctest.Wait()
		for range 5 { // most of these batches have a resolved revision
			s.put("d", "")
			synctest.Wait()
		}
		time.Sleep(time.Second)
		s.c.mu.Lock()
		applied = true
		close(s.c.changed)
		s.c.changed = make(chan struct{})
		s.c.mu.Unlock()
		time.Sleep(10 * time.Second)
		s.put("y", "last")
		time.Sleep(10 * time.Second)
		var got []string
		for len(other.resps) > 0 {
			got = append(got, short(<-other.resps))
		}
		if all := strings.Join(got, "; "); !strings.Contains(all, "x@2=lost?") {
			t.Errorf("x@2 is missing: %s", all)
		}
	}, "b")
}

// TestMovedWatchSurvivesCompaction is TestIdleWatchSurvivesCompaction for a watcher that moves to another fan-in while its old
// fan-in still resolves up to the floor.
func TestMovedWatchSurvivesCompaction(t *testing.T) {
	inBubble(t, Config{}, func(s *service) {
		away := func(yes bool) {
			s.c.mu.Lock()
			defer s.c.mu.Unlock()
			s.c.ranges[0].leaderless = yes
		}
		s.put("a", "1")
		s.create(&pb.WatchCreateRequest{Key: []byte("a")})
		s.want("0 @2 created")
		time.Sleep(time.Second)
		for range 50 {
			s.put("x", "1")
		}
		s.c.split("f")
		synctest.Wait()
		away(true) // an election
		s.c.compact(50)
		time.Sleep(rehomeAfter + rehomeAfter/2)
		away(false)
		time.Sleep(10 * time.Second)
		s.c.endFeeds(s.c.ranges[0], false)
		time.Sleep(time.Second)
		s.put("a", "2")
		s.want("0 @53 a@53=2")
	}, "m")
}

// lostTail is a source with a leader that makes a claim and dies, and the last entries of its log are lost.
// The index of the claim is reached only after as many new entries.
type lostTail struct {
	*fakeCluster
	dies ids.RangeID
}

func (s *lostTail) Resolve(ds []*ids.Descriptor, done func(Claim)) {
	s.fakeCluster.Resolve(ds, func(c Claim) {
		s.mu.Lock()
		if c.Range == s.dies && c.Err == nil {
			s.dies = 0
			c.Index += 5
		}
		s.mu.Unlock()
		done(c)
	})
}

// TestClaimOfLostEntries: a fan-in does not wait for ever for a claim whose index does not come.
func TestClaimOfLostEntries(t *testing.T) {
	src := &lostTail{}
	withSource(t, Config{}, func(c *fakeCluster) Source { src.fakeCluster = c; return src }, func(s *service) {
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), RangeEnd: []byte{0}})
		s.want("0 @1 created")
		synctest.Wait()
		s.c.mu.Lock()
		src.dies = s.c.ranges[1].desc.ID
		s.c.mu.Unlock()
		s.put("a", "1")
		s.want("0 @2 a@2=1")
	}, "m")
}

// copies is a source that returns new copies of equal descriptors with each call.
type copies struct{ *fakeCluster }

func (s copies) Locate(ctx context.Context, span ids.Span) ([]*ids.Descriptor, error) {
	ds, err := s.fakeCluster.Locate(ctx, span)
	for i, d := range ds {
		same := *d
		ds[i] = &same
	}
	return ds, err
}

// TestMovesHomeOverMergedRange: two ranges of a run are merged. A watcher still moves if its own run has
// become smaller. Otherwise a range that it does not watch could delay it.
func TestMovesHomeOverMergedRange(t *testing.T) {
	withSource(t, Config{}, func(c *fakeCluster) Source { return copies{c} }, func(s *service) {
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), RangeEnd: []byte("u")})
		s.want("0 @1 created")
		synctest.Wait()
		s.c.merge(0)
		time.Sleep(2 * rehomeAfter)
		s.c.split("v")
		time.Sleep(2 * rehomeAfter)
		s.setLeaderless(2, true)
		s.put("a", "1")
		s.want("0 @2 a@2=1")
	}, "m", "t")
}

// TestStalledWatchers: watchers that span an unavailable range are counted until it returns, and no others.
func TestStalledWatchers(t *testing.T) {
	inBubble(t, Config{}, func(s *service) {
		expect := func(after time.Duration, want int) {
			t.Helper()
			time.Sleep(after)
			if n, longest := s.hub.Stalled(); n != want || (longest >= blockedAfter) != (want > 0) {
				t.Errorf("%d watchers are stalled for %v, want %d", n, longest, want)
			}
		}
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), RangeEnd: []byte("z")})
		s.want("0 @1 created")
		s.create(&pb.WatchCreateRequest{Key: []byte("b")})
		s.want("1 @1 created")
		expect(2*blockedAfter, 0)
		s.setLeaderless(1, true)
		s.put("a", "1")
		expect(blockedAfter/2, 0)
		expect(blockedAfter, 1)
		s.setLeaderless(1, false)
		s.want("0 @2 a@2=1")
		expect(2*ageEvery, 0)
	}, "m")
}

// TestEventsBeforeFirstFrontier: a watch starts during an election, and its other range is written before the fan-in
// has a frontier. These events reach the watcher from history, and must not make an idle fan-in look stalled.
func TestEventsBeforeFirstFrontier(t *testing.T) {
	inBubble(t, Config{}, func(s *service) {
		s.setLeaderless(1, true)
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), RangeEnd: []byte("z")})
		s.want("0 @1 created")
		synctest.Wait()
		s.put("a", "1")
		s.put("b", "2")
		synctest.Wait()
		s.setLeaderless(1, false)
		s.wantEvents("0", "a@2=1 b@3=2")
		time.Sleep(2 * blockedAfter)
		if n, longest := s.hub.Stalled(); n > 0 {
			t.Errorf("%d watchers are stalled for %v, although every range has a leader", n, longest)
		}
		if lag := s.hub.Late(); lag > 0 {
			t.Errorf("the lag is %v, although every event was delivered", lag)
		}
		s.put("x", "3")
		s.want("0 @4 x@4=3")
	}, "m")
}
