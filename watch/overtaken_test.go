package watch

import (
	"testing"
	"time"
)

// TestCompactionOvertakesWatcher: a slow watcher gets whole events while their history exists, and is canceled once it
// does not, whether they were queued or are read again.
func TestCompactionOvertakesWatcher(t *testing.T) {
	for _, streamBytes := range []int64{1 << 10, 1 << 20} {
		for _, collected := range []bool{false, true} {
			inBubble(t, Config{StreamBytes: streamBytes}, func(s *service) {
				first := s.put("a", "v")
				slow := openStream(s.srv, 0)
				slow.create(watchAll(first+1, true))
				for range 50 {
					time.Sleep(time.Millisecond)
					s.put("a", "v")
				}
				floor := s.c.write(op{key: "a", value: "replaced"}, op{key: "a", del: true})
				time.Sleep(time.Second)
				s.put("b", "v")
				time.Sleep(time.Second)
				s.queueProgress(slow)
				s.c.compact(floor)
				if oldest := s.hub.Oldest(); oldest > first {
					t.Errorf("history is needed from %d, want %d", oldest, first)
				}
				if collected {
					time.Sleep(5 * time.Second)
					<-slow.resps // created
					if r := <-slow.resps; r.CompactRevision != int64(floor) {
						t.Errorf("got %s, want a cancellation at %d", short(r), floor)
					}
				} else if got := s.drain(slow); got.events != 53 || got.bare > 0 {
					t.Errorf("%d of 53 events, %d without a previous version", got.events, got.bare)
				}
			})
		}
	}
}
