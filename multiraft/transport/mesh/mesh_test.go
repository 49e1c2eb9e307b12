package mesh

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

var (
	seedFlag  = flag.Uint64("mesh.seed", 0, "first seed of TestAtMostOnce (default: derived from TEST_FIRST_SEED)")
	seedsFlag = flag.Int("mesh.seeds", 10, "number of runs of TestAtMostOnce")
)

// settle is enough time to find a route and to confirm it.
const settle = 10 * time.Second

// cluster has meshes on a simulated network. Node n has disk n. MethodRange records its payload and responds
// with it. MethodTxn fails with a typed error.
type cluster struct {
	t     *testing.T
	net   *simnet.Network
	ids   []ids.NodeID
	nodes map[ids.NodeID]*Mesh
	stop  map[ids.NodeID]func()

	mu       sync.Mutex
	seen     map[string]int
	rejected map[[2]ids.NodeID]bool   // the first node rejects the disk of the second
	outdated map[[2]ids.NodeID]uint64 // the process of the second node whose release the first has rejected
}

// direct is a node's transport, with the verdicts of cluster.outdated.
type direct struct {
	*simnet.Node
	c    *cluster
	self ids.NodeID
}

func (d direct) Outdated(peer ids.NodeID) uint64 {
	d.c.mu.Lock()
	defer d.c.mu.Unlock()
	return d.c.outdated[[2]ids.NodeID{d.self, peer}]
}

func newCluster(t *testing.T, size int, seed uint64) *cluster {
	c := &cluster{
		t: t, net: simnet.New(simnet.Options{Seed: int64(seed), Delay: time.Millisecond, Jitter: 20 * time.Millisecond}),
		nodes: map[ids.NodeID]*Mesh{}, stop: map[ids.NodeID]func(){},
		seen: map[string]int{}, rejected: map[[2]ids.NodeID]bool{}, outdated: map[[2]ids.NodeID]uint64{},
	}
	for i := range size {
		c.ids = append(c.ids, ids.NodeID(i+1))
	}
	for _, n := range c.ids {
		c.start(n, 1)
	}
	return c
}

func (c *cluster) note(format string, args ...any) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.seen[fmt.Sprintf(format, args...)]++
}

func (c *cluster) count(format string, args ...any) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.seen[fmt.Sprintf(format, args...)]
}

func (c *cluster) start(n ids.NodeID, incarnation uint64) {
	m := New(direct{c.net.Join(n, incarnation), c, n}, Config{
		Self: n, DiskID: uint64(n), Incarnation: incarnation, Logger: zap.NewNop(),
		Pace: &pace.Meter{}, Registerer: prometheus.NewRegistry(), OnPing: func(ids.NodeID, []byte, time.Duration) {},
		Nodes: func() []ids.NodeID { return c.ids },
		CheckPeer: func(peer ids.NodeID, disk uint64) error {
			c.mu.Lock()
			defer c.mu.Unlock()
			if disk != uint64(peer) || c.rejected[[2]ids.NodeID{n, peer}] {
				return errors.New("wrong disk")
			}
			return nil
		},
	})
	m.Handle(transport.MethodPing, func(_ ids.NodeID, _ []byte, reply func([]byte, error)) { reply(nil, nil) })
	m.Handle(transport.MethodRange, func(from ids.NodeID, payload []byte, reply func([]byte, error)) {
		c.note("call %d>%d %s", from, n, payload)
		reply(payload, nil)
	})
	m.Handle(transport.MethodTxn, func(_ ids.NodeID, _ []byte, reply func([]byte, error)) {
		reply(nil, &ids.NotLeaderError{Range: 7})
	})
	m.HandleRaft(func(from ids.NodeID, msgs []*pontoonpb.RaftMessage) {
		for _, msg := range msgs {
			c.note("raft %d>%d %d", from, n, msg.RangeId)
		}
	})
	m.OnIncarnation(func(peer ids.NodeID, incarnation uint64) { c.note("%d met %d.%d", n, peer, incarnation) })
	if err := m.Start(); err != nil {
		c.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() { m.Run(ctx) })
	c.nodes[n], c.stop[n] = m, func() { cancel(); wg.Wait(); _ = m.Close() }
	c.t.Cleanup(c.stop[n])
}

func (c *cluster) call(from, to ids.NodeID, method transport.Method) error {
	_, err := transport.Call(c.t.Context(), c.nodes[from], to, method, []byte("x"))
	return err
}

func (c *cluster) link(from, to ids.NodeID) *pontoonpb.LinkReport {
	for _, l := range c.nodes[from].Links() {
		if l.Node == uint64(to) {
			return l
		}
	}
	return nil
}

func TestRelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1)
		c.net.Cut(1, 2)
		time.Sleep(settle)
		if err := c.call(1, 2, transport.MethodRange); err != nil || c.count("call 1>2 x") != 1 {
			t.Errorf("call: %v; seen %v", err, c.seen)
		}
		if e, ok := errors.AsType[*ids.NotLeaderError](c.call(2, 1, transport.MethodTxn)); !ok || e.Range != 7 {
			t.Errorf("the callee's error arrived as %v", e)
		}
		if err := c.call(1, 2, transport.MethodFeed); status.Code(err) != codes.Unimplemented {
			t.Errorf("unknown method: %v", err)
		}
		large := make([]byte, transport.MaxPayload*2/3) // two do not fit into one call
		c.nodes[1].SendRaft(2, []*pontoonpb.RaftMessage{{RangeId: 1, Message: large}, {RangeId: 2, Message: large}})
		time.Sleep(time.Second)
		if c.count("raft 1>2 1") != 1 || c.count("raft 1>2 2") != 1 {
			t.Errorf("Raft messages: seen %v", c.seen)
		}
		if l := c.link(1, 2); !c.nodes[1].Alive(2) || l.Via != 3 || l.BrokenMs == 0 {
			t.Errorf("relayed link: alive %v, %v", c.nodes[1].Alive(2), l)
		}

		c.stop[2]()
		time.Sleep(settle)
		if c.nodes[1].Alive(2) {
			t.Error("a dead node is alive")
		}
		c.start(2, 2)
		time.Sleep(settle)
		if n := c.count("1 met 2.2"); n != 1 {
			t.Errorf("the new process was announced %d times", n)
		}

		c.net.Heal(1, 2)
		time.Sleep(2 * settle)
		if l := c.link(1, 2); l.Via != 0 || l.BrokenMs != 0 || l.RoundTripUs == 0 {
			t.Errorf("healed link: %v", l)
		}
	})
}

func TestFlappingLinkStaysRelayed(t *testing.T) {
	l, now := &link{}, time.Now()
	relays := []relayProbe{{via: 3}}
	for round, direct := range []bool{false, false, false, true, true, false, true, true} {
		if l.update(&probe{direct: direct, relays: relays}, now); l.route.via != 3 {
			t.Fatalf("round %d: not relayed", round)
		}
	}
	if l.update(&probe{direct: true, relays: relays}, now); l.route.via != 0 {
		t.Error("still relayed after three good rounds")
	}
}

// TestNoRoute has the cases in which nodes 1 and 2 must stay apart.
func TestNoRoute(t *testing.T) {
	reject := func(by, n ids.NodeID) func(*cluster) {
		return func(c *cluster) {
			c.mu.Lock()
			defer c.mu.Unlock()
			c.rejected[[2]ids.NodeID{by, n}] = true
		}
	}
	for name, prepare := range map[string]func(*cluster){
		"sender is rejected": reject(2, 1), "destination is rejected": reject(1, 2),
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, 3, 1)
				c.net.Cut(1, 2)
				prepare(c)
				time.Sleep(settle)
				if err := c.call(1, 2, transport.MethodRange); !errors.Is(err, transport.ErrNotSent) {
					t.Errorf("call: %v", err)
				}
				if l := c.link(1, 2); l.BrokenMs == 0 || l.Via != 0 {
					t.Errorf("link to node 2: %v", l)
				}
				if l := c.link(1, 3); l.BrokenMs != 0 {
					t.Errorf("link to node 3: %v", l)
				}
			})
		})
	}
}

// TestOutdatedPeer: node 1 rejects the release of node 2, after both have found a route through node 3.
func TestOutdatedPeer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1)
		expect := func(when string, want error) {
			t.Helper()
			for _, ends := range [][2]ids.NodeID{{1, 2}, {2, 1}} {
				if err := c.call(ends[0], ends[1], transport.MethodRange); !errors.Is(err, want) {
					t.Errorf("%s: call from %d to %d: got %v, want %v", when, ends[0], ends[1], err, want)
				}
			}
			if alive := c.nodes[1].Alive(2); alive != (want == nil) {
				t.Errorf("%s: node 2 is alive: %v", when, alive)
			}
		}
		c.net.Cut(1, 2)
		time.Sleep(settle)
		expect("before the hello", nil)

		c.mu.Lock()
		c.outdated[[2]ids.NodeID{1, 2}] = 1
		c.mu.Unlock()
		expect("right after the hello", transport.ErrNotSent)
		time.Sleep(settle)
		expect("after further probes", transport.ErrNotSent)
		if l := c.link(1, 2); l.Via != 0 {
			t.Errorf("the link is reported as relayed: %v", l)
		}

		c.stop[2]()
		c.start(2, 2)
		time.Sleep(settle)
		expect("after a restart", nil)
	})
}

func TestMisdirectedMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 4, 1)
		for name, m := range map[string]struct {
			from, to ids.NodeID
			disk     uint64
		}{"second hop": {3, 4, 2}, "replaced disk": {3, 2, 99}} {
			payload, _ := proto.Marshal(&pontoonpb.Relayed{
				From: 1, DiskId: 1, To: 2, ToDiskId: m.disk, Method: uint32(transport.MethodRange),
			})
			b, err := transport.Call(t.Context(), c.nodes[m.from], m.to, transport.MethodRelay, payload)
			reply := &pontoonpb.RelayedReply{}
			if err != nil || proto.Unmarshal(b, reply) != nil || reply.Outcome != pontoonpb.RelayedReply_NOT_SENT {
				t.Errorf("%s: %v, %v", name, reply, err)
			}
		}
	})
}

// TestAtMostOnce calls without pause while links break and heal. Every call ends once and runs at most once.
// It has run if it succeeded, and never runs if it failed with ErrNotSent.
//
//longtest:search
func TestAtMostOnce(t *testing.T) {
	for k := range uint64(*seedsFlag) {
		seed := *seedFlag + k
		if *seedFlag == 0 {
			seed = longtest.NextSeed(t)
		}
		synctest.Test(t, func(t *testing.T) { atMostOnce(t, seed) })
		if t.Failed() {
			t.Fatalf("seed %d", seed)
		}
	}
}

func atMostOnce(t *testing.T, seed uint64) {
	c, rng := newCluster(t, 4, seed), rand.New(rand.NewPCG(seed, 0))
	c.net.Cut(1, 2)
	outcomes := make([]error, 3000)
	var wg sync.WaitGroup
	for i := range outcomes {
		if i%200 == 199 { // any leg of either relay, or the direct link, may be broken now
			c.net.HealAll()
			for range 1 + rng.IntN(2) {
				c.net.Cut(ids.NodeID(1+rng.IntN(4)), ids.NodeID(1+rng.IntN(4)))
			}
			if rng.IntN(4) > 0 {
				c.net.Cut(1, 2)
			}
		}
		wg.Add(1)
		c.nodes[1].Go(t.Context(), 2, transport.MethodRange, fmt.Append(nil, i), func(b []byte, err error) {
			defer wg.Done()
			if outcomes[i] = err; err == nil && string(b) != fmt.Sprint(i) {
				t.Errorf("call %d got the response %q", i, b)
			}
		})
		time.Sleep(20 * time.Millisecond)
	}
	c.net.HealAll()
	wg.Wait()
	time.Sleep(settle)
	for i, err := range outcomes {
		switch runs := c.count("call 1>2 %d", i); {
		case err == nil && runs == 1, errors.Is(err, transport.ErrNotSent) && runs == 0:
		case errors.Is(err, transport.ErrLost) && runs <= 1:
		default:
			t.Fatalf("call %d ran %d times and ended with %v", i, runs, err)
		}
	}
}
