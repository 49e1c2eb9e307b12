package watch

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// TestReplayReadsFewPreviousVersions: a replay takes previous versions from the history that it has read,
// even if a filter leaves them out.
func TestReplayReadsFewPreviousVersions(t *testing.T) {
	for _, filters := range [][]pb.WatchCreateRequest_FilterType{nil, {pb.WatchCreateRequest_NOPUT}} {
		inBubble(t, Config{}, func(s *service) {
			const keys = 5
			rnd, live := rand.New(rand.NewPCG(1, 1)), map[string]int64{}
			previous := map[int64]int64{} // by the revision of each expected event
			for range 1000 {
				key := fmt.Sprint("k", rnd.IntN(keys))
				if was := live[key]; was != 0 && rnd.IntN(3) == 0 {
					previous[int64(s.delete(key))], live[key] = was, 0
				} else if live[key] = int64(s.put(key, strings.Repeat("v", 1000))); filters == nil {
					previous[live[key]] = was
				}
			}
			time.Sleep(time.Second) // writes that the replica applies after the watch begins are not replayed
			s.create(&pb.WatchCreateRequest{
				Key: []byte("k"), RangeEnd: []byte("l"), StartRevision: 1, PrevKv: true, Filters: filters,
			})
			for n := 0; n < len(previous); {
				for _, ev := range (<-s.resps).Events {
					n++
					if got, want := ev.PrevKv.GetModRevision(), previous[ev.Kv.ModRevision]; got != want {
						s.t.Fatalf("revision %d has the previous version %d, want %d", ev.Kv.ModRevision, got, want)
					}
				}
			}
			s.c.mu.Lock()
			defer s.c.mu.Unlock()
			if s.c.previous > keys {
				s.t.Errorf("%d previous versions were read", s.c.previous)
			}
		})
	}
}
