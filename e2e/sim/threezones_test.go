package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/proto"
)

// TestThreeZones checks the latency, and the traffic between zones, of a cluster with more nodes than replicas.
func TestThreeZones(t *testing.T) {
	nodes, ranges := 6, 6
	if *full {
		nodes, ranges = 12, Keys
	}
	seeds(t, func(t *testing.T, seed uint64) {
		z := newThreeZones(t, Options{Seed: seed, Nodes: nodes, Splits: ranges - 1}, 2)
		if *full {
			z.checkLatency(zoneLimits{"put": 6.5, "get": 4, "list": 7, "event": 9.3})
		}
		z.checkTraffic(1.2)
		z.preferZoneOf(z.Sequencer())
		z.checkLatency(zoneLimits{"put": 5.9, "get": 2.6, "list": 4.6, "event": 7.7})
		if *full {
			z.checkTraffic(1.15)
		}
	})
}

// TestFiveMembersInThreeZones starts with the sequencer alone in its zone. Preferring another saves a round trip.
func TestFiveMembersInThreeZones(t *testing.T) {
	seeds(t, func(t *testing.T, seed uint64) {
		z := newThreeZones(t, Options{Seed: seed, Nodes: 5, Replicas: -1, Splits: 4}, 1)
		if *full {
			z.checkLatency(zoneLimits{"put": 6.9, "get": 2.1, "list": 2.1, "event": 7})
			z.checkTraffic(2) // four followers instead of two
		}
		z.preferZoneOf(1)
		z.checkLatency(zoneLimits{"put": 4.7, "get": 2.1, "list": 2.1, "event": 4.8})
		if *full {
			z.checkTraffic(1.5)
		}
	})
}

// threeZones is a cluster whose nodes take three zones in turn. A round trip takes 0.2 ms within a zone and 2 ms
// between zones, and a sync takes 1 ms.
type threeZones struct {
	*Cluster
	ranges int
	zones  sync.Map // of each ids.NodeID

	crossBytes atomic.Int64 // payload between zones
	vouchCalls atomic.Int64
}

func (z *threeZones) zone(i int) int { return (i - 1) % 3 }

// firstKey returns the first key of the r-th range.
func (z *threeZones) firstKey(r int) string { return Key(r * Keys / z.ranges) }

// zoneMeter counts what a node sends, and the responses to its calls.
type zoneMeter struct {
	node.PeerTransport
	z    *threeZones
	zone int
}

func (m zoneMeter) count(peer ids.NodeID, bytes int) {
	if zone, _ := m.z.zones.Load(peer); zone != m.zone {
		m.z.crossBytes.Add(int64(bytes))
	}
}

func (m zoneMeter) SendRaft(to ids.NodeID, msgs []*pontoonpb.RaftMessage) bool {
	for _, msg := range msgs {
		m.count(to, proto.Size(msg))
	}
	return m.PeerTransport.SendRaft(to, msgs)
}

func (m zoneMeter) Go(ctx context.Context, to ids.NodeID, method transport.Method, payload []byte, done func([]byte, error)) {
	if m.count(to, len(payload)); method == transport.MethodProve {
		m.z.vouchCalls.Add(1)
	}
	m.PeerTransport.Go(ctx, to, method, payload, func(response []byte, err error) {
		m.count(to, len(response))
		done(response, err)
	})
}

// newThreeZones starts a cluster whose sequencer is in a zone with the given number of placement voters.
func newThreeZones(t *testing.T, opt Options, voters int) *threeZones {
	z := &threeZones{ranges: opt.Splits + 1}
	opt.Delay, opt.Jitter, opt.Sync, opt.Drift = time.Millisecond, 10*time.Microsecond, -1, -1
	opt.Configure = func(i int, cfg *node.Config) {
		cfg.Labels = map[string]string{"zone": strconv.Itoa(z.zone(i))}
		connect := cfg.Transport
		cfg.Transport = func(p node.TransportParams) (node.PeerTransport, error) {
			z.zones.Store(p.Self, z.zone(i))
			inner, err := connect(p)
			return zoneMeter{inner, z, z.zone(i)}, err
		}
	}
	z.Cluster = New(t, opt)
	for i := 1; i <= z.Size(); i++ {
		z.SlowDisk(i, time.Millisecond)
		for j := 1; j <= z.Size(); j++ {
			if i != j && z.zone(i) == z.zone(j) {
				z.SlowLink(i, j, 100*time.Microsecond, opt.Jitter)
			}
		}
	}
	placement := z.awaitRest()
	for _, in := range placement {
		if s := z.Sequencer(); len(in) == voters && len(placement[z.zone(s)]) != voters {
			z.must(z.Node(s).Process().MoveLeader(t.Context(), z.Node(in[0]).ID()))
			z.awaitRest()
		}
	}
	z.fill()
	return z
}

func (z *threeZones) preferZoneOf(i int) {
	z.t.Log("with a preferred zone:")
	value := fmt.Appendf(nil, `{"replicas": %d, "preferredZone": "%d"}`, max(z.opt.Replicas, 0), z.zone(i))
	z.must(z.Node(1).Process().PutSetting(z.t.Context(), "balance", value))
	z.awaitRest()
	z.fill()
}

// awaitRest waits until every range is in all zones, and replicas and leaders have stopped moving. It returns the
// placement voters of each zone.
func (z *threeZones) awaitRest() (placement [3][]int) {
	for before, began := "", time.Now(); time.Since(began) < 5*time.Minute; time.Sleep(12 * time.Second) {
		layout, spread := "", true
		z.must(z.eachRange(1, func(d *ids.Descriptor) error {
			var in [3][]int
			for i := 1; i <= z.Size(); i++ {
				if _, ok := d.On(z.Node(i).ID()); ok {
					in[z.zone(i)] = append(in[z.zone(i)], i)
				}
			}
			if d.ID == ids.PlacementRange {
				placement = in
			}
			layout += fmt.Sprintln(d.Generation, z.Leader(d.ID))
			spread = spread && len(in[0]) > 0 && len(in[1]) > 0 && len(in[2]) > 0
			return nil
		}))
		if layout == before && spread {
			return placement
		}
		before = layout
	}
	z.t.Fatal("placement does not come to rest")
	return placement
}

// fill writes ten keys to each range, through all nodes so that their routes are current.
func (z *threeZones) fill() {
	for i := range max(z.Size(), 10) {
		for r := range z.ranges {
			z.must(z.put(z.Node(i%z.Size()+1).KV(), r, i%10))
		}
	}
}

func (z *threeZones) put(kv pb.KVServer, r, n int) error {
	return errorOf(kv.Put(z.t.Context(), &pb.PutRequest{
		Key: fmt.Append(nil, z.firstKey(r), "/v/", n), Value: []byte(strings.Repeat("v", 1024)),
	}))
}

func (z *threeZones) get(kv pb.KVServer, r, n int) error {
	return errorOf(kv.Range(z.t.Context(), &pb.RangeRequest{Key: fmt.Append(nil, z.firstKey(r), "/v/", n)}))
}

func (z *threeZones) list(kv pb.KVServer, r, _ int) error {
	return errorOf(kv.Range(z.t.Context(), &pb.RangeRequest{Key: []byte(z.firstKey(r) + "/v/"), RangeEnd: []byte(z.firstKey(r) + "/v0")}))
}

// zoneLimits has the highest allowed mean latency of each kind of request, in milliseconds.
type zoneLimits map[string]float64

// checkLatency sends one request at a time, through all nodes. Lists and watches span four ranges.
func (z *threeZones) checkLatency(limits zoneLimits) {
	ctx, rng := z.t.Context(), rand.New(rand.NewPCG(z.opt.Seed, 1))
	sums, each := map[string]time.Duration{}, z.ranges/2
	timed := func(kind string, f func() error) {
		time.Sleep(4*time.Millisecond + time.Duration(rng.Int64N(int64(time.Millisecond))))
		began := time.Now()
		z.must(f())
		sums[kind] += time.Since(began)
	}
	for i := 1; i <= z.Size(); i++ {
		cl := z.Client(i, nil)
		for n := range each {
			r := (2*n + i) % z.ranges
			key, first := z.firstKey(r)+"/timed", min(r, z.ranges-4)
			from, to := z.firstKey(first), clientv3.WithRange(z.firstKey(first+4))
			timed("put", func() error { return errorOf(cl.Put(ctx, key, "v")) })
			timed("get", func() error { return errorOf(cl.Get(ctx, z.firstKey((r+2)%z.ranges))) })
			timed("list", func() error { return errorOf(cl.Get(ctx, from, to, clientv3.WithKeysOnly())) })
			watching, cancel := context.WithTimeout(ctx, time.Minute)
			events := cl.Watch(watching, from, to, clientv3.WithCreatedNotify())
			<-events
			time.Sleep(30 * time.Millisecond)
			timed("event", func() error {
				z.must(errorOf(cl.Put(ctx, key, "v")))
				if got := <-events; len(got.Events) != 1 {
					return fmt.Errorf("got %+v, want one event", got)
				}
				return nil
			})
			cancel()
		}
		cl.Close()
	}
	for _, kind := range []string{"put", "get", "list", "event"} {
		mean := 1000 * sums[kind].Seconds() / float64(each*z.Size())
		if z.t.Logf("%s: %.2f ms", kind, mean); mean > limits[kind] {
			z.t.Errorf("%s: want at most %v ms", kind, limits[kind])
		}
	}
}

// checkTraffic compares the bytes between zones with those of three etcd 3.7.3 members, as measured by
// etcd_network_peer_sent_bytes_total. Neither side counts its idle traffic.
func (z *threeZones) checkTraffic(ratioMax float64) {
	time.Sleep(5 * time.Second)
	z.crossBytes.Store(0)
	time.Sleep(5 * time.Second)
	idle := float64(z.crossBytes.Load()) / 5
	z.t.Logf("idle: %.0f B/s", idle)
	check := func(kind string, etcd float64, send func(kv pb.KVServer, r, n int) error) {
		z.crossBytes.Store(0)
		z.vouchCalls.Store(0)
		began := time.Now()
		requests := float64(z.offer(send))
		bytes := (float64(z.crossBytes.Load()) - idle*time.Since(began).Seconds()) / requests
		calls := float64(z.vouchCalls.Load()) / requests
		z.t.Logf("%s: %.0f B, %.2f of etcd's; %.2f calls for vouches", kind, bytes, bytes/etcd, calls)
		if bytes > ratioMax*etcd {
			z.t.Errorf("%s: want at most %v times etcd's bytes between zones", kind, ratioMax)
		}
		if kind == "get" && calls > 2 { // other requests may need several proofs
			z.t.Errorf("%s: want at most the two calls that make a majority with the sequencer", kind)
		}
	}
	check("get", 199, z.get)
	check("list", 199, z.list)
	check("put", 3096, z.put)
	for i := 1; i <= 3; i++ { // a watcher of all keys in each zone
		cl := z.Client(i, nil)
		defer cl.Close()
		events := cl.Watch(z.t.Context(), keysStart, clientv3.WithPrefix(), clientv3.WithPrevKV())
		go func() {
			for range events {
			}
		}()
	}
	time.Sleep(7 * time.Second)
	check("watched put", 3098, z.put)
}

// offer sends 1,000 requests per second at random times, and returns their number. Each node sends equally many to
// each range.
func (z *threeZones) offer(send func(kv pb.KVServer, r, n int) error) (requests int) {
	var wg sync.WaitGroup
	defer wg.Wait()
	rng := rand.New(rand.NewPCG(z.opt.Seed, 2))
	requests = 3 * z.Size() * z.ranges
	for _, i := range rng.Perm(requests) {
		time.Sleep(time.Duration(rng.ExpFloat64() * float64(time.Millisecond)))
		wg.Go(func() {
			if err := send(z.Node(i%z.Size()+1).KV(), i/z.Size()%z.ranges, i%10); err != nil {
				z.t.Error(err)
			}
		})
	}
	return requests
}
