package watch

import (
	"fmt"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// laggingCurrent is a node that has not yet learned of the latest revision, although its ranges have resolved it.
type laggingCurrent struct{ *fakeCluster }

func (s laggingCurrent) Current() ids.Revision { return s.fakeCluster.Current() - 1 }

// TestProgressAfterHistory: a progress notification is never below an event that the watcher got from history.
func TestProgressAfterHistory(t *testing.T) {
	lagging := func(c *fakeCluster) Source { return laggingCurrent{c} }
	withSource(t, Config{ProgressInterval: time.Second}, lagging, func(s *service) {
		s.put("a", "1")
		last := s.put("a", "2")
		time.Sleep(time.Second)
		s.create(&pb.WatchCreateRequest{Key: []byte("a"), StartRevision: 2, ProgressNotify: true})
		for seen := ids.Revision(0); ; {
			r := <-s.resps
			if n := len(r.Events); n > 0 {
				seen = ids.Revision(r.Events[n-1].Kv.ModRevision)
			} else if !r.Created {
				if seen != last || ids.Revision(r.Header.Revision) < seen {
					t.Errorf("progress at %d after the event at %d, want both at %d", r.Header.Revision, seen, last)
				}
				return
			}
		}
	})
}

// A client that has received all history gets an answer to its first progress request.
func TestProgressRightAfterCatchUp(t *testing.T) {
	inBubble(t, Config{}, func(s *service) {
		s.put("a", "1")
		time.Sleep(5 * time.Second)
		for id := range int64(500) {
			s.create(&pb.WatchCreateRequest{Key: []byte("a"), StartRevision: 2})
			s.want(fmt.Sprint(id, " @2 created"))
			s.want(fmt.Sprint(id, " @2 a@2=1"))
			s.progress()
			s.want("-1 @2")
			s.drop(id)
			s.want(fmt.Sprint(id, " @2 canceled"))
		}
	})
}
