package sim

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/e2e/history"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// watchConfig makes bookmarks frequent. With small, the buffers are so small that some watchers fall behind.
func watchConfig(small bool) func(int, *node.Config) {
	return func(_ int, cfg *node.Config) {
		cfg.WatchProgressInterval = 400 * time.Millisecond
		if small {
			cfg.WatchBufferBytes = 100_000
		}
	}
}

// TestWatchers has many watchers follow a workload under random faults. history.CheckWatch describes what
// must hold.
//
//longtest:costly
func TestWatchers(t *testing.T) {
	longtest.Skip(t)
	for name, opt := range map[string]Options{
		"gathered":   {Configure: watchConfig(false)},
		"five nodes": {Nodes: 5, Splits: 9, Policy: node.LeadersSpread, Configure: watchConfig(true)},
	} {
		t.Run(name, func(t *testing.T) {
			seeds(t, func(t *testing.T, seed uint64) {
				opt := opt
				opt.Seed = seed
				c := New(t, opt)
				w := c.StartClients(ClientOptions{Compact: true})
				time.Sleep(time.Second)
				ws := w.StartWatchers(WatchOptions{Streams: 20})
				c.Nemesis(*durationFlag/2, AllFaults)
				v := c.Verify(w)
				t.Log(v)
				t.Log(ws.Verify(v.Revision))
			})
		})
	}
}

// TestTamperedWatches plants an error in what users of watches get. The checker has to notice.
func TestTamperedWatches(t *testing.T) {
	longtest.Skip(t)
	rarely := func(rng *rand.Rand) bool { return rng.IntN(50) == 0 }
	for _, tc := range []struct {
		name, rule string
		tamper     func(rng *rand.Rand, r *pb.WatchResponse) []*pb.WatchResponse
	}{
		{"nothing", "", nil},
		{"a response is lost", "reliable", func(rng *rand.Rand, r *pb.WatchResponse) []*pb.WatchResponse {
			if len(r.Events) > 0 && rarely(rng) {
				return nil
			}
			return []*pb.WatchResponse{r}
		}},
		{"a response comes twice", "unique", func(rng *rand.Rand, r *pb.WatchResponse) []*pb.WatchResponse {
			if len(r.Events) > 0 && rarely(rng) {
				return []*pb.WatchResponse{r, r}
			}
			return []*pb.WatchResponse{r}
		}},
		{"a revision is cut", "atomic", func(_ *rand.Rand, r *pb.WatchResponse) []*pb.WatchResponse {
			if len(r.Events) < 2 || r.Events[0].Kv.ModRevision != r.Events[1].Kv.ModRevision {
				return []*pb.WatchResponse{r}
			}
			first, second := proto.CloneOf(r), proto.CloneOf(r)
			first.Events, second.Events = r.Events[:1], r.Events[1:]
			return []*pb.WatchResponse{first, second}
		}},
		{"bookmarks are ahead", "bookmarkable", func(_ *rand.Rand, r *pb.WatchResponse) []*pb.WatchResponse {
			if len(r.Events) == 0 && !r.Created && !r.Canceled {
				r = proto.CloneOf(r)
				r.Header.Revision += 50
			}
			return []*pb.WatchResponse{r}
		}},
		{"a previous version is missing", "exact", func(rng *rand.Rand, r *pb.WatchResponse) []*pb.WatchResponse {
			if len(r.Events) > 0 && r.Events[0].PrevKv != nil && rarely(rng) {
				r = proto.CloneOf(r)
				r.Events[0].PrevKv = nil
			}
			return []*pb.WatchResponse{r}
		}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				c := New(t, Options{Seed: 1, Configure: watchConfig(false)})
				w := c.StartClients(ClientOptions{})
				ws := w.StartWatchers(WatchOptions{Streams: 6, Watchers: 20, Life: 2 * time.Second, Slow: -1, tamper: tc.tamper})
				time.Sleep(1500 * time.Millisecond)
				c.Kill(2)
				time.Sleep(1500 * time.Millisecond)
				c.Heal()
				v := ws.judge(c.Verify(w).Revision)
				found := map[string]int{}
				for _, f := range v.Violations {
					found[f.Rule]++
				}
				if (len(found) == 0) != (tc.rule == "") || tc.rule != "" && found[tc.rule] == 0 {
					t.Errorf("found %v, not %q; %v; the first: %v", found, tc.rule, v, append(v.Violations, history.Violation{})[0])
				}
				t.Logf("found %v", found)
			})
		})
	}
}
