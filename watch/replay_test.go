package watch

import (
	"fmt"
	"strings"
	"testing"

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
