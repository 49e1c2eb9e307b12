package sim

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
)

// follower watches all keys through one node. When the node comes back after a failure, it continues at its
// last position.
type follower struct {
	c    *Cluster
	node int
	from int64
	stop context.CancelFunc
	done chan struct{}

	mu     sync.Mutex
	next   int64    // guarded by mu: the revision from which on to continue
	events []string // guarded by mu
	wrong  string   // guarded by mu
}

func eventText(rev int64, key []byte, deleted bool, create, version int64, value []byte) string {
	return fmt.Sprintf("%d %s %v %d/%d %s", rev, key, deleted, create, version, value)
}

// watchCall is a Watch call inside the process.
type watchCall struct {
	grpc.ServerStream
	f   *follower
	p   *node.Node
	ctx context.Context
	req chan *pb.WatchRequest
}

func (s *watchCall) Context() context.Context { return s.ctx }

func (s *watchCall) Recv() (*pb.WatchRequest, error) {
	select {
	case r := <-s.req:
		return r, nil
	case <-s.ctx.Done():
		return nil, s.ctx.Err()
	}
}

func (s *watchCall) Send(r *pb.WatchResponse) error {
	f := s.f
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.c.Node(f.node).Process() != s.p {
		return context.Canceled // the process is dead: its messages do not arrive
	}
	if r.Canceled {
		f.wrong = fmt.Sprintf("node %d: cancelled: %v", f.node, r)
	}
	for i, ev := range r.Events {
		if ev.Kv.ModRevision < f.next || i > 0 && ev.Kv.ModRevision < r.Events[i-1].Kv.ModRevision {
			f.wrong = fmt.Sprintf("node %d: revision %d after %d", f.node, ev.Kv.ModRevision, f.next-1)
		}
		f.events = append(f.events, eventText(
			ev.Kv.ModRevision, ev.Kv.Key, ev.Type == mvccpb.DELETE, ev.Kv.CreateRevision, ev.Kv.Version, ev.Kv.Value))
	}
	if n := len(r.Events); n > 0 {
		f.next = r.Events[n-1].Kv.ModRevision + 1
	}
	return nil
}

func (c *Cluster) follow(i int, from int64) *follower {
	f := &follower{c: c, node: i, from: from, next: from, done: make(chan struct{})}
	var ctx context.Context
	ctx, f.stop = context.WithCancel(context.Background())
	go func() {
		defer close(f.done)
		for ctx.Err() == nil {
			f.once(ctx)
			time.Sleep(50 * time.Millisecond)
		}
	}()
	return f
}

// once watches until the process ends.
func (f *follower) once(ctx context.Context) {
	p := f.c.Node(f.node).Process()
	if p == nil {
		return
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		for ctx.Err() == nil && f.c.Node(f.node).Process() == p {
			time.Sleep(20 * time.Millisecond)
		}
		cancel()
	}()
	s := &watchCall{f: f, p: p, ctx: ctx, req: make(chan *pb.WatchRequest, 1)}
	f.mu.Lock()
	s.req <- &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{
		Key: []byte{0}, RangeEnd: []byte{0}, StartRevision: f.next,
	}}}
	f.mu.Unlock()
	_ = p.Watch().Watch(s)
}

func (f *follower) state() (next int64, events []string, wrong string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.next, append([]string{}, f.events...), f.wrong
}

// TestFeedsThroughFaults watches all keys through each of five nodes, under random faults. No node has
// replicas of all ranges. Each watch gets every event once, in the order of revisions. The result equals a
// read of the whole history afterwards.
//
//longtest:costly
func TestFeedsThroughFaults(t *testing.T) {
	longtest.Skip(t)
	for name, opt := range map[string]Options{
		"gathered": {Nodes: 5, Splits: 9}, "spread": {Nodes: 5, Splits: 9, Policy: node.LeadersSpread},
	} {
		t.Run(name, func(t *testing.T) {
			seeds(t, func(t *testing.T, seed uint64) {
				opt := opt
				opt.Seed = seed
				c := New(t, opt)
				var fs []*follower
				for i := 1; i <= c.Size(); i++ {
					fs = append(fs, c.follow(i, 2))
				}
				w := c.StartClients(ClientOptions{})
				c.Nemesis(*durationFlag/2, AllFaults)
				v := c.Verify(w)
				late := c.follow(1, 2)
				fs = append(fs, late)
				c.Eventually(ProgressWithin, "all events", func() error {
					for _, f := range fs {
						if next, events, _ := f.state(); next <= v.Revision {
							lines := ""
							if n := len(events); n > 0 {
								lines = events[n-1]
							}
							return fmt.Errorf("node %d is at %d of %d: %s", f.node, next-1, v.Revision, lines)
						}
					}
					return nil
				})
				_, want, _ := late.state()
				for _, f := range fs {
					f.stop()
					<-f.done
					_, got, wrong := f.state()
					if wrong != "" {
						t.Errorf("seed %d: %s", seed, wrong)
					}
					for i := range max(len(got), len(want)) {
						if i >= len(got) || i >= len(want) || got[i] != want[i] {
							t.Errorf("seed %d: node %d differs at event %d of %d and %d: %v", seed, f.node, i, len(got), len(want),
								[]string{at(got, i), at(want, i)})
							break
						}
					}
				}
				t.Logf("%d events on each node; %v", len(want), v)
			})
		})
	}
}

func at(list []string, i int) string {
	if i < len(list) {
		return list[i]
	}
	return "nothing"
}
