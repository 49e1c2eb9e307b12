package watch

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/allowance"
	"github.com/pontoon-kv/pontoon/watch/internal/history"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// fill writes keys below k, and returns the operations that delete them.
func (s *service) fill(keys, valueBytes int) (deletes []op) {
	var puts []op
	value := strings.Repeat("v", valueBytes)
	for i := range keys {
		key := fmt.Sprintf("k%05d", i)
		puts, deletes = append(puts, op{key: key, value: value}), append(deletes, op{key: key, del: true})
	}
	s.c.write(puts...)
	time.Sleep(time.Second)
	return deletes
}

// received sums up the responses of a stream.
type received struct {
	events, bare int // bare counts the updates and deletions without a previous version
	largest      int // bytes of previous values in one response
	last         *pb.WatchResponse
}

// drain reads a stream until it falls silent.
func (s *service) drain(st *fakeStream) (got received) {
	for {
		select {
		case r := <-st.resps:
			bytes := 0
			for _, ev := range r.Events {
				if bytes += len(ev.PrevKv.GetValue()); ev.PrevKv == nil && ev.Kv.Version != 1 {
					got.bare++
				}
			}
			if last := got.last; len(last.GetEvents()) > 0 && len(r.Events) > 0 && !last.Fragment &&
				r.Events[0].Kv.ModRevision <= last.Header.Revision {
				s.t.Errorf("revision %d follows the header %d", r.Events[0].Kv.ModRevision, last.Header.Revision)
			}
			got.events, got.largest, got.last = got.events+len(r.Events), max(got.largest, bytes), r
		case <-time.After(20 * time.Second):
			return got
		}
	}
}

// withSmallAllowances runs f on a hub that allows 4 MiB for large revisions, and checks that they are returned.
func withSmallAllowances(t *testing.T, wrap func(*fakeCluster) Source, f func(s *service)) {
	cfg := Config{
		Memory: budget.New(64 << 20), StreamBytes: 1 << 20, FanInBytes: 256 << 10, WindowBytes: 32 << 10, HistoryBytes: 256 << 10,
	}
	withSource(t, cfg, wrap, func(s *service) {
		s.hub.largeRevisions.Capacity = 4 << 20
		f(s)
		time.Sleep(2 * history.WindowKept)
		if used := s.hub.largeRevisions.Used(); used != 0 {
			s.t.Errorf("%d bytes are still reserved", used)
		}
	})
}

// TestLargeRevision: a watcher gets a large deletion in full, or is canceled right before it. Another watcher of its
// range is not affected.
func TestLargeRevision(t *testing.T) {
	for name, c := range map[string]struct {
		keys, valueBytes                   int
		prev, fragment, noDelete, canceled bool
	}{
		"values that fit":     {keys: 75, valueBytes: 20 << 10, prev: true},
		"large values":        {keys: 500, valueBytes: 50 << 10, prev: true, canceled: true},
		"values in fragments": {keys: 500, valueBytes: 20 << 10, prev: true, fragment: true},
		"keys that fit":       {keys: 4000},
		"many keys":           {keys: 13000, canceled: true},
		"filtered keys":       {keys: 13000, noDelete: true},
	} {
		for source, wrap := range map[string]func(*fakeCluster) Source{"local": itself, "remote": (&distantSource{}).over} {
			for _, live := range []bool{false, true} {
				if live && c.valueBytes == 0 {
					continue // a real feed ends instead of delivering that many events at once
				}
				t.Run(fmt.Sprintf("%s/%s/live=%v", name, source, live), func(t *testing.T) {
					withSmallAllowances(t, wrap, func(s *service) {
						deletes := s.fill(c.keys, c.valueBytes)
						other := openStream(s.srv, 16)
						other.create(&pb.WatchCreateRequest{Key: []byte("z")})
						req, want := watchAll(s.c.Current()+1, c.prev), c.keys+2
						if req.Fragment = c.fragment; c.noDelete {
							req.Filters, want = []pb.WatchCreateRequest_FilterType{pb.WatchCreateRequest_NODELETE}, 2
						}
						if live {
							s.create(req)
						}
						time.Sleep(time.Second)
						s.put("z", "before")
						rev := s.c.write(deletes...)
						s.put("z", "after")
						if time.Sleep(time.Second); !live {
							s.create(req)
						}
						got := s.drain(s.fakeStream)
						if c.canceled {
							want = 1
							s.wantTooLarge(got.last, rev)
						}
						if got.events != want || c.prev && got.bare > 0 || got.largest > 2<<20 || got.last.Fragment {
							s.t.Errorf("%d of %d events, %d bare, up to %d bytes at once", got.events, want, got.bare, got.largest)
						}
						if n := s.drain(other).events; n != 2 {
							s.t.Errorf("the other watcher got %d of 2 events", n)
						}
					})
				})
			}
		}
	}
}

// TestLargeRevisionAwaitsMemory: a replay gets no part of a large revision while others hold the allowance, even if its
// window starts at earlier revisions without events.
func TestLargeRevisionAwaitsMemory(t *testing.T) {
	const keys = 500 // few enough for an outline, and too many for a window
	withSmallAllowances(t, itself, func(s *service) {
		deletes, from := s.fill(keys, 0), s.c.Current()+1
		s.put("z", "unwatched")
		s.c.write(deletes...)
		time.Sleep(time.Second)
		var reserved int64
		memory := s.hub.largeRevisions
		if err := memory.Grow(&reserved, memory.Capacity, memory.Capacity); err != nil {
			s.t.Fatal(err)
		}
		s.create(&pb.WatchCreateRequest{Key: []byte("k"), RangeEnd: []byte("l"), StartRevision: int64(from)})
		time.Sleep(time.Second)
		memory.Release(&reserved)
		if got := s.drain(s.fakeStream); got.events != keys {
			s.t.Errorf("got %d of %d events", got.events, keys)
		}
	})
}

func (s *service) wantTooLarge(r *pb.WatchResponse, rev ids.Revision) {
	s.t.Helper()
	if !r.Canceled || r.CompactRevision != int64(rev)+1 || !strings.Contains(r.CancelReason, "--memory-limit") {
		s.t.Errorf("got %.200s, want a cancellation at revision %d", short(r), rev)
	}
}

// TestManyDeletionsOfLargeValues: small revisions are not joined into a response that their previous values make large.
func TestManyDeletionsOfLargeValues(t *testing.T) {
	withSmallAllowances(t, itself, func(s *service) {
		deletes, from := s.fill(100, 100<<10), s.c.Current()+1
		for _, d := range deletes {
			s.c.write(d)
		}
		time.Sleep(time.Second)
		s.create(watchAll(from, true))
		if got := s.drain(s.fakeStream); got.events != 100 || got.bare > 0 || got.largest > 1<<20 {
			t.Errorf("%d events, %d bare, up to %d bytes at once", got.events, got.bare, got.largest)
		}
	})
}

// TestLargeRevisionsTakeTurns: a watcher waits while others hold the memory for large revisions, but not forever.
func TestLargeRevisionsTakeTurns(t *testing.T) {
	const keys = 7000
	for _, pause := range []time.Duration{time.Second, allowance.Wait} {
		withSmallAllowances(t, itself, func(s *service) {
			rev := s.c.write(s.fill(keys, 0)...)
			time.Sleep(time.Second)
			memory, reserved := s.hub.largeRevisions, int64(0)
			if err := memory.Grow(&reserved, 3<<20, 3<<20); err != nil {
				s.t.Fatal(err)
			}
			s.create(watchAll(rev, false))
			if time.Sleep(time.Second); len(s.resps) != 1 {
				t.Errorf("%d responses while the memory is in use", len(s.resps))
			}
			time.Sleep(pause)
			memory.Release(&reserved)
			if got := s.drain(s.fakeStream); pause == allowance.Wait {
				s.wantTooLarge(got.last, rev)
			} else if got.events != keys {
				t.Errorf("%d of %d events", got.events, keys)
			}
		})
	}
}

// TestLargeResponseAwaitsMemory: a revision whose previous values outgrow the user's share waits for as long as it takes.
// It is not fetched in full meanwhile.
func TestLargeResponseAwaitsMemory(t *testing.T) {
	withSmallAllowances(t, itself, func(s *service) {
		const keys = 30
		rev := s.c.write(s.fill(keys, 100<<10)...)
		time.Sleep(time.Second)
		release := occupy(s.hub.cfg.Memory, "", false)
		s.create(watchAll(rev, true))
		time.Sleep(2 * allowance.Wait)
		s.c.mu.Lock()
		fetched := s.c.previous
		s.c.mu.Unlock()
		if len(s.resps) != 1 || fetched > keys/2 {
			t.Errorf("%d responses and %d previous values while the memory is in use", len(s.resps), fetched)
		}
		release()
		if got := s.drain(s.fakeStream); got.events != keys || got.bare > 0 {
			t.Errorf("%d of %d events, %d bare", got.events, keys, got.bare)
		}
	})
}

// TestStalledClientHoldsOnlyItsResponse: a client that stops reading a large revision does not keep it from others.
func TestStalledClientHoldsOnlyItsResponse(t *testing.T) {
	withSmallAllowances(t, itself, func(s *service) {
		const keys = 75
		rev := s.c.write(s.fill(keys, 20<<10)...)
		time.Sleep(time.Second)
		stalled := openStream(s.srv, 1)
		defer stalled.cancel()
		stalled.create(watchAll(rev, true))
		time.Sleep(2 * history.WindowKept)
		s.create(watchAll(rev, true))
		if got := s.drain(s.fakeStream); got.events != keys {
			t.Errorf("%d of %d events", got.events, keys)
		}
	})
}
