package sim

import (
	"context"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/e2e/history"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// getTraffic counts what all nodes of a cluster send.
type getTraffic struct {
	calls, raft atomic.Int64 // all calls, and Raft messages
	single      atomic.Int64 // calls for one range
	batched     atomic.Int64 // gets that shared their call with another
}

func (g *getTraffic) configure(_ int, cfg *node.Config) {
	open := cfg.Transport
	cfg.Transport = func(p node.TransportParams) (node.PeerTransport, error) {
		t, err := open(p)
		return getTrafficTransport{t, g}, err
	}
}

type getTrafficTransport struct {
	node.PeerTransport
	*getTraffic
}

func (t getTrafficTransport) Go(
	ctx context.Context, to ids.NodeID, m transport.Method, payload []byte, done func([]byte, error),
) {
	t.calls.Add(1)
	var call pontoonpb.GetsCall
	if m == transport.MethodRange {
		t.single.Add(1)
	} else if m == transport.MethodGets && proto.Unmarshal(payload, &call) == nil && len(call.Items) > 1 {
		t.batched.Add(int64(len(call.Items)))
	}
	t.PeerTransport.Go(ctx, to, m, payload, done)
}

func (t getTrafficTransport) SendRaft(to ids.NodeID, msgs []*pontoonpb.RaftMessage) bool {
	t.raft.Add(int64(len(msgs)))
	return t.PeerTransport.SendRaft(to, msgs)
}

// holdLeaders waits until the leaders are spread, and keeps them there.
func (c *Cluster) holdLeaders() {
	time.Sleep(8 * time.Second)
	setting := []byte(`{"replicas": 3, "paused": {"leaders": true}}`)
	c.must(c.Node(1).Process().PutSetting(context.Background(), "balance", setting))
	time.Sleep(3 * time.Second)
}

// TestGetCosts counts calls, Raft messages and turns per get on six nodes with three replicas, beyond those of an
// idle cluster. The same limits hold when every message becomes slow.
func TestGetCosts(t *testing.T) {
	const clientsPerNode, rounds = 100, 10
	bubble(t, func(t *testing.T) {
		var traffic getTraffic
		regs := map[int]*prometheus.Registry{}
		c := New(t, Options{Seed: 1, Nodes: 6, Splits: 14, Policy: node.LeadersSpread,
			Delay: 100 * time.Microsecond, Jitter: 50 * time.Microsecond, // too fast for pacing
			Configure: func(i int, cfg *node.Config) {
				regs[i] = prometheus.NewRegistry()
				cfg.Registerer, cfg.SlowRequest = regs[i], time.Minute
				traffic.configure(i, cfg)
			}})
		c.holdLeaders()
		sum := func(name string) (n float64) {
			for _, reg := range regs {
				n += metric(t, reg, name)
			}
			return n
		}
		load := func(rounds int) (gets float64) {
			var wg sync.WaitGroup
			for i := range clientsPerNode * c.Size() {
				rng, kv := rand.New(rand.NewPCG(1, uint64(i))), c.Node(1+i%c.Size()).Process().KV()
				wg.Go(func() {
					for range rounds {
						if _, err := kv.Range(t.Context(), &pb.RangeRequest{Key: []byte(Key(rng.IntN(Keys)))}); err != nil {
							t.Error(err)
						}
					}
				})
			}
			wg.Wait()
			return float64(rounds * clientsPerNode * c.Size())
		}
		during := func(f func()) (n [4]float64) {
			for _, sign := range []float64{-1, 1} {
				if sign > 0 {
					f()
				}
				for i, v := range [...]float64{float64(traffic.calls.Load()), float64(traffic.raft.Load()),
					sum("pontoon_raft_turns_total"), sum("pontoon_router_retries_total")} {
					n[i] += sign * v
				}
			}
			return n
		}
		names, limits := [...]string{"calls", "Raft messages", "turns", "retries"}, [...]float64{0.25, 0.05, 0.05, 0}
		for _, delay := range []time.Duration{0, 25 * time.Millisecond} {
			if delay > 0 {
				c.slowAllLinks(delay)
			}
			load(2) // finds the leaders, and shows the queues how slow the cluster is
			time.Sleep(time.Second)
			begun, gets := time.Now(), 0.0
			busy := during(func() { gets = load(rounds) })
			idle := during(func() { time.Sleep(time.Since(begun)) })
			for i := range names {
				each, report := (busy[i]-idle[i])/gets, t.Logf
				if each > limits[i] {
					report = t.Errorf
				}
				report("delay %v: %.3f %s per get; limit %v", delay, each, names[i], limits[i])
			}
		}
	})
}

// TestFollowerGetIsProvenOnce counts the calls of a single client's gets on a fast network. A follower of three
// proves its get itself, so it only calls the leader. With five members, the leader proves it by calling two voters.
func TestFollowerGetIsProvenOnce(t *testing.T) {
	const gets = 200
	for members, want := range map[int]float64{3: 1, 5: 3} {
		bubble(t, func(t *testing.T) {
			var traffic getTraffic
			c := New(t, Options{Seed: 1, Nodes: members, Replicas: members, Delay: 50 * time.Microsecond, Configure: traffic.configure})
			time.Sleep(10 * time.Second) // until the sequencer's node leads the range
			kv := c.Node(1 + c.Leader(ids.PlacementRange)%members).Process().KV()
			get := func() {
				_, err := kv.Range(t.Context(), &pb.RangeRequest{Key: []byte(Key(0))})
				c.must(err)
			}
			get()
			before := traffic.calls.Load()
			for range gets {
				get()
			}
			if each := float64(traffic.calls.Load()-before) / gets; each > want+0.1 {
				t.Errorf("%d members: %.2f calls per get, want %v", members, each, want)
			}
		})
	}
}

func (c *Cluster) slowAllLinks(delay time.Duration) {
	for from := 1; from <= c.Size(); from++ {
		for to := 1; to <= c.Size(); to++ {
			if to != from {
				c.SlowLink(from, to, delay, delay/2)
			}
		}
	}
}

// TestStuckRangeSparesOtherGets blocks the worker of one leader. Gets of another range that its node leads stay
// fast through all nodes, although they share batches with gets of the stuck range.
//
//longtest:quick
func TestStuckRangeSparesOtherGets(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Seed: 1, Nodes: 5, Splits: 9, Policy: node.LeadersSpread,
			Configure: func(_ int, cfg *node.Config) { cfg.Workers = 4 }})
		c.holdLeaders()
		stuck, other, firstKey := -1, -1, map[int]int{}
		for i := 0; i < Keys && stuck < 0; i++ {
			leader := c.Leader(RangeID(c.RangeOf(i)))
			if k, ok := firstKey[leader]; !ok {
				firstKey[leader] = i
			} else if c.RangeOf(k) != c.RangeOf(i) {
				stuck, other = k, i
			}
		}
		id := RangeID(c.RangeOf(stuck))
		leader := c.Leader(id)
		ctx, cancel := context.WithTimeout(t.Context(), 900*time.Millisecond)
		defer cancel()
		defer c.stallApply(leader, id, 0)()
		var wg sync.WaitGroup
		wg.Go(func() { _, _ = c.Node(leader).KV().Put(ctx, &pb.PutRequest{Key: []byte(Key(stuck))}) })
		var served atomic.Int64
		for i := range 20 * c.Size() {
			key, kv := []int{stuck, other}[i/c.Size()%2], c.Node(1+i%c.Size()).KV()
			wg.Go(func() {
				for clock.Sleep(ctx, 20*time.Millisecond) {
					begun := time.Now()
					_, err := kv.Range(ctx, &pb.RangeRequest{Key: []byte(Key(key))})
					if took := time.Since(begun); key == other && took > 120*time.Millisecond {
						t.Errorf("a get of the other range took %v: %v", took, err)
					} else if key == other && err == nil {
						served.Add(1)
					}
				}
			})
		}
		if wg.Wait(); served.Load() < 1500 {
			t.Errorf("only %d gets of the other range were served", served.Load())
		}
	})
}

// TestBatchedGetsAreLinearizable adds bursts of gets to the usual workload, whose transactions lock keys. Leaders
// and replicas move, ranges split and merge, nodes fail, and a user's permission comes and goes.
func TestBatchedGetsAreLinearizable(t *testing.T) {
	seeds(t, func(t *testing.T, seed uint64) {
		var traffic getTraffic
		c := New(t, Options{Seed: seed, Nodes: 6, Splits: 3, Policy: node.LeadersSpread,
			Configure: func(i int, cfg *node.Config) {
				cfg.BcryptCost, cfg.AuthTokenTTL = 4, 3600
				traffic.configure(i, cfg)
			}})
		side := newSideLoads(c)
		defer side.stop()
		side.revocations()
		w := c.StartClients(ClientOptions{Clients: 4, Think: 30 * time.Millisecond})
		stop := w.startGetters(40)
		c.Nemesis(*durationFlag, Transfers|Splits|Merges|Moves|Kills|Partitions|Depose|SlowApply)
		stop()
		side.stop()
		c.Verify(w)
		if traffic.batched.Load() == 0 {
			t.Errorf("seed %d: no gets shared a call", seed)
		}
	})
}

// startGetters starts clients that only get keys. They all use the same node at the same moments, so that their
// gets form batches.
func (w *Clients) startGetters(n int) (stop func()) {
	const period = 200 * time.Millisecond
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	begun := time.Now()
	for i := range n {
		cl := w.client(1000 + i)
		wg.Go(func() {
			for clock.Sleep(ctx, period-time.Since(begun)%period) {
				cl.node = 1 + int(time.Since(begun)/period)%w.c.Size()
				one, cancel := context.WithTimeout(ctx, time.Second)
				_ = cl.record(one, history.Op{Client: cl.id, Kind: history.Read, Key: Key(cl.rng.IntN(Keys))}, cl.read)
				cancel()
			}
		})
	}
	return func() { cancel(); wg.Wait() }
}
