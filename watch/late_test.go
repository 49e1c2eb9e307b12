package watch

import (
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/watch/internal/stream"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// The watchers that are furthest behind come first, whatever they wait for, and then the busiest ones.
func TestWatching(t *testing.T) {
	inBubble(t, Config{}, func(s *service) {
		s.put("a", "1") // 2
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), RangeEnd: []byte("c")})
		s.want("0 @2 created")
		s.create(
			&pb.WatchCreateRequest{
				Key:      []byte("a"),
				RangeEnd: []byte{0},
				Filters:  []pb.WatchCreateRequest_FilterType{pb.WatchCreateRequest_NOPUT},
			},
		)
		s.want("1 @2 created")
		time.Sleep(2 * stream.RatePeriod)
		for range 10 {
			s.put("b", "x")
			time.Sleep(stream.RatePeriod / 5)
		}
		rows, total := s.hub.Watching(10)
		if total != 2 || len(rows) != 2 {
			t.Fatalf("%d of %d watchers", len(rows), total)
		}
		if r := rows[0]; string(r.Key) != "a" || string(r.RangeEnd) != "c" || r.Late != 0 ||
			r.Revision != 12 || r.Events < 0.8 || r.Events > 1.2 {
			t.Errorf("the busy one: %+v", r)
		}
		if r := rows[1]; string(r.RangeEnd) != "\x00" || r.Late != 0 || r.Events != 0 {
			t.Errorf("the idle one: %+v", r)
		}
		if rows, total := s.hub.Watching(1); total != 2 || len(rows) != 1 {
			t.Errorf("%d of %d watchers instead of the first", len(rows), total)
		}
	})
}

// A client that does not read is late by the age of the first event that it has not got.
func TestWatchingStalled(t *testing.T) {
	inBubble(t, Config{}, func(s *service) {
		slow := openStream(s.srv, 0)
		defer func() {
			slow.cancel()
			<-slow.ended
		}()
		slow.create(&pb.WatchCreateRequest{Key: []byte("a")})
		<-slow.resps
		first := s.put("a", "1")
		time.Sleep(10 * time.Second)
		s.put("a", "2")
		time.Sleep(20 * time.Second)
		rows, _ := s.hub.Watching(10)
		if len(rows) != 1 || rows[0].Late < 29*time.Second || rows[0].Late > 31*time.Second ||
			rows[0].Revision != first-1 {
			t.Fatalf("%+v", rows)
		}
		<-slow.resps
		time.Sleep(time.Second)
		rows, _ = s.hub.Watching(10)
		if len(rows) != 1 || rows[0].Late < 19*time.Second || rows[0].Late > 22*time.Second ||
			rows[0].Revision != first {
			t.Fatalf("after the first event: %+v", rows)
		}
		<-slow.resps
		time.Sleep(time.Second)
		if rows, _ = s.hub.Watching(10); len(rows) != 1 || rows[0].Late != 0 {
			t.Fatalf("after all events: %+v", rows)
		}
	})
}

// A watcher is late if a range that it spans has no leader. One of the other keys alone is not.
func TestWatchingWithoutLeader(t *testing.T) {
	inBubble(t, Config{}, func(s *service) {
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), RangeEnd: []byte("z")})
		s.want("0 @1 created")
		s.create(&pb.WatchCreateRequest{Key: []byte("a")})
		s.want("1 @1 created")
		s.put("a", "1")
		<-s.resps
		<-s.resps
		lead := func(leads bool) {
			s.c.mu.Lock()
			defer s.c.mu.Unlock()
			s.c.ranges[1].leaderless = !leads
		}
		lead(false)
		s.put("a", "2")
		s.want("1 @3 a@3=2")
		time.Sleep(10 * time.Second)
		rows, _ := s.hub.Watching(10)
		if len(rows) != 2 || len(rows[0].RangeEnd) == 0 || rows[0].Late < 9*time.Second || rows[1].Late != 0 {
			t.Errorf("%+v", rows)
		}
		lead(true)
		s.want("0 @3 a@3=2")
	}, "m")
}
