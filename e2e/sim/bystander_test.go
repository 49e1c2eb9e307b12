package sim

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// keysAndLeases are those of one application: the keys with a prefix, and the leases from an ID on.
type keysAndLeases struct {
	prefix  string
	lease   int64
	granted atomic.Int64
}

var bystanderRequests = []string{"put", "get", "list", "stream", "grant", "keep-alive"}

func (a *keysAndLeases) request(ctx context.Context, n *Node, kind string) error {
	key := []byte(a.prefix)
	list := &pb.RangeRequest{Key: key, RangeEnd: []byte(a.prefix + "~")}
	switch kind {
	case "put":
		return errorOf(n.KV().Put(ctx, &pb.PutRequest{Key: key}))
	case "get":
		return errorOf(n.KV().Range(ctx, &pb.RangeRequest{Key: key}))
	case "list":
		return errorOf(n.KV().Range(ctx, list))
	case "stream":
		return n.Process().KV().RangeStream(list, discardedChunks{ctx: ctx})
	case "grant":
		return errorOf(n.Lease().LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: a.lease + a.granted.Add(1), TTL: 600}))
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := n.KeepAlive(ctx)
	if err != nil {
		return err
	}
	if err := stream.Send(&pb.LeaseKeepAliveRequest{ID: a.lease}); err != nil {
		return err
	}
	return errorOf(stream.Recv())
}

type discardedChunks struct {
	pb.KV_RangeStreamServer
	ctx context.Context
}

func (s discardedChunks) Context() context.Context         { return s.ctx }
func (discardedChunks) Send(*pb.RangeStreamResponse) error { return nil }

// bystanderRig has two applications. The bystander's ranges are on nodes 1 to 3, and the victim's on nodes 3, 6 and 7.
// Node 3 leads them all. The clients of both use that node, and node 4, which has no replica.
type bystanderRig struct {
	*leaseRig
	bystander, victim *keysAndLeases
}

var bystanderNodes = []int{3, 4}

func newBystanderRig(t *testing.T, seed uint64) *bystanderRig {
	c := New(t, Options{Seed: seed, Nodes: 7, Splits: -1, Drift: -1, Configure: func(i int, cfg *node.Config) {
		manualPlacement(i, cfg)
		cfg.MemoryLimit, cfg.SlowRequest = 256<<20, time.Minute
	}})
	r := &bystanderRig{&leaseRig{Cluster: c, ctx: t.Context()}, &keysAndLeases{prefix: "a", lease: 1}, &keysAndLeases{prefix: "m", lease: 1 << 62}}
	r.must(r.Split(1, r.victim.prefix))
	r.must(splitLeases(r.Node(1), r.victim.lease))
	settle := func(a *keysAndLeases, nodes ...int) {
		r.place(ids.UserKey([]byte(a.prefix)), nodes...)
		r.place(ids.LeaseKey(a.lease), nodes...)
		r.lead(a, 3)
		r.must(errorOf(r.Node(1).Lease().LeaseGrant(r.ctx, &pb.LeaseGrantRequest{ID: a.lease, TTL: 600})))
	}
	settle(r.bystander, 1, 2, 3)
	settle(r.victim, 3, 6, 7)
	return r
}

func (r *bystanderRig) lead(a *keysAndLeases, leader int) {
	r.Eventually(20*time.Second, "the leaders move", func() error {
		return r.eachRange(1, func(d *ids.Descriptor) error {
			if d.Span.Contains(ids.UserKey([]byte(a.prefix))) || d.Span.Contains(ids.LeaseKey(a.lease)) {
				if r.Transfer(d.ID, leader); r.Leader(d.ID) != leader {
					return fmt.Errorf("node %d does not lead range %d", leader, d.ID)
				}
			}
			return nil
		})
	})
}

// flood starts clients of the victim for each node and each of some kinds of request.
func (r *bystanderRig) flood(clients int, kinds []string) (stop func()) {
	ctx, cancel := context.WithCancel(r.ctx)
	var wg sync.WaitGroup
	for range clients {
		for _, i := range bystanderNodes {
			for _, kind := range kinds {
				wg.Go(func() {
					for clock.Sleep(ctx, 20*time.Millisecond) {
						_ = r.victim.request(ctx, r.Node(i), kind)
					}
				})
			}
		}
		time.Sleep(100 * time.Millisecond / time.Duration(clients))
	}
	return func() { cancel(); wg.Wait() }
}

// latencies returns the third quartile for each node and kind of the bystander's requests. Slow syncs decide the tail.
func (r *bystanderRig) latencies(over time.Duration) map[string]time.Duration {
	const samples = 30
	var wg sync.WaitGroup
	var mu sync.Mutex
	result := map[string]time.Duration{}
	for _, i := range bystanderNodes {
		for _, kind := range bystanderRequests {
			wg.Go(func() {
				name := fmt.Sprintf("%s through node %d", kind, i)
				var took []time.Duration
				for range samples {
					began := time.Now()
					if err := r.bystander.request(r.ctx, r.Node(i), kind); err != nil || time.Since(began) > time.Second/2 {
						r.t.Errorf("%s took %v: %v", name, time.Since(began), err)
						return
					}
					took = append(took, time.Since(began))
					time.Sleep(over / samples)
				}
				slices.Sort(took)
				mu.Lock()
				defer mu.Unlock()
				result[name] = took[samples*3/4]
			})
		}
	}
	wg.Wait()
	return result
}

// testBystander compares the bystander's latencies in an idle cluster with those while the victim floods its impaired ranges.
func testBystander(t *testing.T, clients int, kinds []string, over time.Duration, impair func(*bystanderRig)) {
	longtest.Skip(t)
	seeds(t, func(t *testing.T, seed uint64) {
		r := newBystanderRig(t, seed)
		r.flood(1, bystanderRequests)() // caches the routes
		before := r.latencies(time.Second)
		impair(r)
		defer r.flood(clients, kinds)()
		time.Sleep(300 * time.Millisecond)
		for name, took := range r.latencies(over) {
			report := t.Logf
			if took > before[name]+15*time.Millisecond { // a slow sync, and far less than a distant round trip
				report = t.Errorf
			}
			report("%s: %v, was %v", name, took.Round(time.Microsecond), before[name].Round(time.Microsecond))
		}
	})
}

func (r *bystanderRig) moveAway() {
	r.SlowNetwork(6, 40*time.Millisecond)
	r.SlowNetwork(7, 40*time.Millisecond)
}

func TestBystanderOfDistantFollowers(t *testing.T) {
	testBystander(t, 20, bystanderRequests, time.Second, (*bystanderRig).moveAway)
}

func TestBystanderOfDistantLeader(t *testing.T) {
	testBystander(t, 20, bystanderRequests, time.Second, func(r *bystanderRig) {
		r.lead(r.victim, 6)
		r.moveAway()
	})
}

func TestBystanderOfSlowDisks(t *testing.T) {
	testBystander(t, 20, bystanderRequests, time.Second, func(r *bystanderRig) {
		r.SlowDisk(6, 80*time.Millisecond)
		r.SlowDisk(7, 80*time.Millisecond)
	})
}

func TestBystanderOfLostQuorum(t *testing.T) {
	testBystander(t, 300, bystanderRequests, 8*time.Second, (*bystanderRig).failAside)
}

// TestBystanderOfWaitingGets has more gets wait than the memory for reads can hold.
func TestBystanderOfWaitingGets(t *testing.T) {
	testBystander(t, 2000, []string{"get"}, 5*time.Second, func(r *bystanderRig) {
		r.failAside()
		_ = r.victim.request(r.ctx, r.Node(3), "put") // an idle leader would keep serving reads
	})
}
