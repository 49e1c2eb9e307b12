package watch

import (
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/deleting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// beginDeletion commits the deletion of a key, which its range applies only when finish is called.
func (s *service) beginDeletion(key string) (finish func()) {
	return s.c.commitUnresolved(op{key: key, del: true}, deleting.Deletion)
}

// loseAnchor commits a put, of which the key's range learns only when finish is called.
func (s *service) loseAnchor(key string) (finish func()) {
	return s.c.commitUnresolved(op{key: key, value: "t"}, deleting.SlowTxn)
}

// TestDetour: watchers on both sides of a deletion continue, also if their fan-in has spilled. A watcher of all keys
// waits without counting as stalled, and gets everything in order. Afterwards they share one fan-in again.
func TestDetour(t *testing.T) {
	for _, cfg := range []Config{{}, {FanInBytes: 1}} {
		inBubble(t, cfg, func(s *service) {
			s.put("m", "1")
			s.create(&pb.WatchCreateRequest{Key: []byte("a"), RangeEnd: []byte{0}})
			s.want("0 @2 created")
			s.create(&pb.WatchCreateRequest{Key: []byte("a")})
			s.want("1 @2 created")
			finish := s.beginDeletion("m")
			s.put("a", "1")
			s.want("1 @4 a@4=1")
			s.create(&pb.WatchCreateRequest{Key: []byte("x")})
			s.want("2 @4 created")
			s.wantNothing()
			s.put("x", "1")
			s.want("2 @5 x@5=1")
			if n, _ := s.hub.Stalled(); n > 0 {
				t.Errorf("%d watchers count as stalled", n)
			}
			finish()
			s.wantEvents("0", "!m@3 a@4=1 x@5=1")
			s.wantNothing()
			if n := len(s.hub.runs()); n != 1 {
				t.Errorf("%d fan-ins after the deletion", n)
			}
		})
	}
}

// TestDetourFrontierIsNotInherited: when a split moves the watchers of a detour to a new fan-in that includes the
// deleted keys, that one begins below the deletion.
func TestDetourFrontierIsNotInherited(t *testing.T) {
	inBubble(t, Config{}, func(s *service) {
		s.put("m", "1")
		s.create(&pb.WatchCreateRequest{Key: []byte("a")})
		s.want("0 @2 created")
		finish := s.beginDeletion("m")
		s.put("a", "1")
		s.want("0 @4 a@4=1")
		s.c.split("x")
		time.Sleep(3 * rehomeAfter)
		s.create(&pb.WatchCreateRequest{Key: []byte("m"), StartRevision: 3})
		s.want("1 @4 created")
		time.Sleep(time.Second)
		finish()
		s.wantEvents("1", "!m@3")
	})
}

// TestDeletionDoesNotHideLostLeader: watchers count as stalled if the range loses its leader during a deletion.
func TestDeletionDoesNotHideLostLeader(t *testing.T) {
	inBubble(t, Config{}, func(s *service) {
		s.put("m", "1")
		s.create(&pb.WatchCreateRequest{Key: []byte("m")})
		s.want("0 @2 created")
		s.beginDeletion("m")
		s.put("a", "1")
		s.wantNothing()
		s.setLeaderless(0, true)
		s.wantNothing()
		if n, _ := s.hub.Stalled(); n != 1 {
			t.Errorf("%d watchers count as stalled, want 1", n)
		}
	})
}

// TestStuckLock: only the watchers of a locked key wait and count as stalled, and only from their own lock on.
func TestStuckLock(t *testing.T) {
	inBubble(t, Config{}, func(s *service) {
		s.create(&pb.WatchCreateRequest{Key: []byte("m")})
		s.want("0 @1 created")
		finishM := s.loseAnchor("m")
		s.put("x", "1")
		finishX := s.loseAnchor("x")
		s.put("a", "1")
		s.create(&pb.WatchCreateRequest{Key: []byte("x"), StartRevision: 1})
		s.want("1 @5 created")
		s.want("1 @3 x@3=1")
		for range 500 { // new watchers pass through the held fan-in
			other := *s
			other.fakeStream = openStream(s.srv, 16)
			other.create(&pb.WatchCreateRequest{Key: []byte("a"), StartRevision: 1})
			other.want("0 @5 created")
			other.want("0 @5 a@5=1")
			other.cancel()
			if n, _ := s.hub.Stalled(); n > 2 {
				t.Fatalf("%d watchers count as stalled", n)
			}
		}
		if n, _ := s.hub.Stalled(); n == 0 {
			t.Error("no watcher counts as stalled")
		}
		finishX()
		s.wantEvents("1", "x@4=t")
		finishM()
		s.wantEvents("0", "m@2=t")
	})
}

// TestProgressBesideStuckLock: an idle watcher gets progress, although only the notification makes it take a detour.
func TestProgressBesideStuckLock(t *testing.T) {
	delayed := func(c *fakeCluster) Source {
		c.quick = false
		return c
	}
	withSource(t, Config{ProgressInterval: 15 * time.Second}, delayed, func(s *service) {
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), ProgressNotify: true})
		s.want("0 @1 created")
		time.Sleep(time.Second)
		s.loseAnchor("m")
		s.want("0 @2")
		s.want("0 @2")
		time.Sleep(2 * detourLingers)
		s.progress()
		s.want("-1 @2")
	})
}

// TestStuckLockBelowFrontier: a new leader reports a lock with a lower bound than its predecessor has already claimed.
func TestStuckLockBelowFrontier(t *testing.T) {
	inBubble(t, Config{}, func(s *service) {
		s.create(&pb.WatchCreateRequest{Key: []byte("a")})
		s.want("0 @1 created")
		s.put("a", "1")
		s.want("0 @2 a@2=1")
		s.loseAnchor("m")
		s.c.mu.Lock()
		s.c.locked[string(ids.UserKey([]byte("m")))] = 1
		s.c.mu.Unlock()
		s.put("a", "2")
		s.want("0 @4 a@4=2")
	})
}
