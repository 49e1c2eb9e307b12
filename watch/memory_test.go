package watch

import (
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/budget"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// TestHistoryWithoutMemory: the only worker for history finds no memory for a watcher, because another one
// has it, whose client reads slowly. When that client goes on, it gets its events at once.
func TestHistoryWithoutMemory(t *testing.T) {
	cfg := Config{
		CatchUps: 1, StreamBytes: 700 << 10, WindowBytes: 100 << 10, Memory: budget.New(16 * 350 << 10),
	}
	inBubble(t, cfg, func(s *service) {
		last := ids.Revision(0)
		for range 400 {
			last = s.put("k", strings.Repeat("v", 10<<10))
		}
		// The fake cluster applies writes asynchronously. A watcher that comes first gets them live, and then
		// holds no memory for history.
		time.Sleep(time.Second)
		slow, other := openStream(s.srv, 0), openStream(s.srv, 0)
		for _, st := range []*fakeStream{slow, other} {
			st.create(&pb.WatchCreateRequest{Key: []byte("k"), StartRevision: 1})
			time.Sleep(time.Second)
		}
		if cfg.Memory.Has(budget.CatchUps, 2*cfg.WindowBytes) {
			t.Error("there is memory to read history")
		}
		timeout := time.After(time.Second)
		for at := ids.Revision(0); at < last; {
			select {
			case r := <-slow.resps:
				for _, e := range r.Events {
					at = ids.Revision(e.Kv.ModRevision)
				}
			case <-timeout:
				t.Errorf("the client has only the events up to revision %d of %d", at, last)
				at = last
			}
		}
		for _, st := range []*fakeStream{slow, other} {
			st.cancel()
			<-st.ended
		}
	})
}
