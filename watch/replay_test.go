package watch

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// TestHeadersOfLongHistory: a client that resumes after the revision of any header skips no event, however the history
// is cut into responses, and also if it overflows the stream.
func TestHeadersOfLongHistory(t *testing.T) {
	for _, cfg := range []Config{{}, {StreamBytes: 64 << 10}, {WindowBytes: 100 << 10}} {
		inBubble(t, cfg, func(s *service) {
			const events = 100
			for i := range events {
				s.put(fmt.Sprint("a", i), strings.Repeat("x", 20<<10))
			}
			current := s.put("z", "1")
			s.create(&pb.WatchCreateRequest{Key: []byte("a"), RangeEnd: []byte("b"), StartRevision: 1})
			s.want(fmt.Sprintf("0 @%d created", current))
			for got, header := 0, int64(0); got < events; {
				r := <-s.resps
				if first := r.Events[0].Kv.ModRevision; first <= header {
					t.Fatalf("event %d came after header %d", first, header)
				}
				got, header = got+len(r.Events), r.Header.Revision
			}
		}, "a5")
	}
}

// TestPause: a replay pauses only for writers that lack CPUs, and only while it gains on them.
func TestPause(t *testing.T) {
	const pass, moved = 100 * time.Millisecond, 40_000
	for name, c := range map[string]struct {
		short       bool
		writes      float64 // per second
		least, most float64 // share of the passes in the time
	}{
		"the CPUs are idle":             {false, 10_000, 1, 1},
		"nobody writes":                 {true, 0, 1, 1},
		"few write":                     {true, 1000, .25, .3},
		"many write":                    {true, 90_000, .3, .5},
		"a pause would lose on writers": {true, 200_000, 1, 1},
	} {
		synctest.Test(t, func(t *testing.T) {
			var p pause
			begun := time.Now()
			const passes = 50
			for range passes {
				time.Sleep(pass)
				current := ids.Revision(1e6 + time.Since(begun).Seconds()*c.writes)
				p.passed(pass, moved, current, c.short)
				time.Sleep(time.Until(p.until))
			}
			took := time.Since(begun).Seconds()
			share := (passes * pass).Seconds() / took
			if share < c.least || share > c.most || passes*moved < 1.5*took*c.writes {
				t.Errorf("%s: the passes have %.2f of %.1f s, want %v to %v", name, share, took, c.least, c.most)
			}
		})
	}
}
