package router_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/router/clienttest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// The nodes of runGets.
const leaderNode, followerNode, outsideNode ids.NodeID = 1, 2, 4

const rangeOfA, rangeOfZ = ids.FirstUserRange, ids.FirstUserRange + 1

// runGets runs f on two ranges with the same replicas and leader. They hold the keys a and z, each with its name
// as value. All nodes know the ranges.
func runGets(t *testing.T, f func(c *clienttest.Cluster)) {
	t.Helper()
	clienttest.Run(t, 5, []string{"m"}, func(c *clienttest.Cluster) {
		c.Move(rangeOfZ, 1, 2, 3)
		for _, n := range c.Nodes {
			n.Client.Learn(c.Ranges()...)
		}
		c.Nodes[leaderNode].Put(t, "a", "a")
		c.Nodes[leaderNode].Put(t, "z", "z")
		f(c)
	})
}

func expectValue(t *testing.T, n *clienttest.Node, key, want string) {
	t.Helper()
	resp, err := n.Client.Read(context.Background(), get(key))
	if err != nil || len(resp.Kvs) != 1 || string(resp.Kvs[0].Value) != want {
		t.Errorf("node %v, get %s: %v, error %v; want %q", n.ID, key, resp, err, want)
	}
}

// holdClaims delays the claims of a node until release is called.
func holdClaims(n *clienttest.Node) (release func()) {
	synctest.Wait() // for the earlier claims, which have read the hook
	hold := make(chan struct{})
	n.OnConfirm = func() (<-chan struct{}, error) { return hold, nil }
	return func() { close(hold) }
}

// delayClaims makes every claim of a node take some time.
func delayClaims(n *clienttest.Node, d time.Duration) {
	n.OnConfirm = func() (<-chan struct{}, error) { return clienttest.Soon(d), nil }
}

// inOneBatch runs the functions, each of which gets a key through n, so that they share a batch.
func inOneBatch(t *testing.T, c *clienttest.Cluster, n *clienttest.Node, gets ...func()) {
	release := holdClaims(c.Nodes[leaderNode])
	var wg sync.WaitGroup
	for range router.FewGets {
		wg.Go(func() { expectValue(t, n, "z", "z") })
	}
	synctest.Wait()
	for _, f := range gets {
		wg.Go(f)
	}
	synctest.Wait()
	release()
	wg.Wait()
}

func TestGetsShareCalls(t *testing.T) {
	runGets(t, func(c *clienttest.Cluster) {
		n := c.Nodes[outsideNode]
		n.OnCall = func(_ ids.NodeID, _ router.CallKind, payload []byte) (error, bool) {
			var call pontoonpb.GetsCall
			if err := proto.Unmarshal(payload, &call); err != nil || len(call.Items) > router.BatchGetsMax {
				t.Errorf("a call has %d gets: %v", len(call.Items), err)
			}
			return nil, true
		}
		var gets []func()
		for i := range 3 * router.BatchGetsMax {
			key := []string{"a", "z"}[i%2]
			gets = append(gets, func() { expectValue(t, n, key, key) })
		}
		inOneBatch(t, c, n, gets...)
		if batches, single := n.Calls(router.CallGets), n.Calls(router.CallRange); single > 0 ||
			batches > router.FewGets+3 {
			t.Errorf("%d gets took %d batches and %d single calls", len(gets), batches, single)
		}
	})
}

// The callers of a batch return together. The first of them must not be mistaken for a light load.
func TestWavesOfGetsStayBatched(t *testing.T) {
	runGets(t, func(c *clienttest.Cluster) {
		n := c.Nodes[outsideNode]
		synctest.Wait()
		delayClaims(c.Nodes[leaderNode], 5*time.Millisecond)
		for i, wave := range []struct{ gets, calls int }{{100, router.FewGets + 1}, {100, 2}, {4, 2}, {4, 4}} {
			before := n.Calls(router.CallGets)
			var wg sync.WaitGroup
			for range wave.gets {
				wg.Go(func() { expectValue(t, n, "a", "a") })
				synctest.Wait()
			}
			wg.Wait()
			if calls := n.Calls(router.CallGets) - before; calls != wave.calls {
				t.Errorf("wave %d: %d gets took %d calls, want %d", i, wave.gets, calls, wave.calls)
			}
		}
	})
}

// A saturated node gets one call per linger from a node with concurrent clients. It does not delay a lone client.
func TestSaturatedNodePacesGets(t *testing.T) {
	const linger, claim, duration = 20 * time.Millisecond, 2 * time.Millisecond, time.Second
	runGets(t, func(c *clienttest.Cluster) {
		n, leader := c.Nodes[outsideNode], c.Nodes[leaderNode]
		synctest.Wait()
		delayClaims(leader, claim)
		for _, phase := range []struct {
			clients int
			use     float64
			paced   bool
		}{{6, 1, true}, {1, 1, false}, {6, 1, true}, {6, 0, false}} {
			for range 10 {
				for _, replica := range c.Nodes { // otherwise a follower would take the gets
					if replica != n {
						replica.Meter.Adjust(phase.use, linger)
					}
				}
			}
			before, began := n.Calls(router.CallGets), time.Now()
			var wg sync.WaitGroup
			for range phase.clients {
				wg.Go(func() {
					for time.Since(began) < duration {
						expectValue(t, n, "a", "a")
					}
				})
			}
			wg.Wait()
			if calls := n.Calls(router.CallGets) - before; (calls < int(2*duration/linger)) != phase.paced {
				t.Errorf("%+v: %d calls", phase, calls)
			}
		}
	})
}

// Identical gets share an item but not a response, and a canceled one does not affect the others.
func TestIdenticalGetsShareAnItem(t *testing.T) {
	runGets(t, func(c *clienttest.Cluster) {
		n := c.Nodes[outsideNode]
		var items, duplicates atomic.Int64
		n.OnCall = func(_ ids.NodeID, kind router.CallKind, payload []byte) (error, bool) {
			var call pontoonpb.GetsCall
			if kind != router.CallGets || proto.Unmarshal(payload, &call) != nil {
				return nil, true
			}
			for _, it := range call.Items {
				if it.RangeId == uint64(rangeOfA) {
					items.Add(1)
					duplicates.Add(int64(it.Duplicates))
				}
			}
			return nil, true
		}
		canceled, cancel := context.WithCancel(context.Background())
		cancel()
		gets := []func(){func() { _, _ = n.Client.Read(canceled, get("a")) }}
		for i := range 40 {
			gets = append(gets, func() {
				keysOnly := i%2 == 0
				resp, err := n.Client.Read(context.Background(), &pb.RangeRequest{Key: []byte("a"), KeysOnly: keysOnly})
				if err != nil || len(resp.Kvs) != 1 || string(resp.Kvs[0].Key) != "a" || (len(resp.Kvs[0].Value) == 0) != keysOnly {
					t.Errorf("keys only %v: %v, error %v", keysOnly, resp, err)
					return
				}
				resp.Kvs[0].Key[0] = '!'
			})
		}
		if inOneBatch(t, c, n, gets...); items.Load() != 2 || duplicates.Load() != 39 {
			t.Errorf("%d items with %d duplicates, want 2 with 39", items.Load(), duplicates.Load())
		}
	})
}

// TestGetsOfLongKeys: the requests of a batch fit in a message.
func TestGetsOfLongKeys(t *testing.T) {
	runGets(t, func(c *clienttest.Cluster) {
		n, key := c.Nodes[outsideNode], strings.Repeat("k", 600<<10)
		n.OnCall = func(_ ids.NodeID, _ router.CallKind, payload []byte) (error, bool) {
			if len(payload) > 2*len(key) {
				t.Errorf("a call has %d bytes", len(payload))
			}
			return nil, true
		}
		long := func(suffix string) func() { return func() { n.Get(t, get(key+suffix)) } }
		inOneBatch(t, c, n, long("1"), long("2"), long("3"))
	})
}

// revokedPass is the permission of a user who has lost it in a later version.
type revokedPass uint64

func (p revokedPass) Version() uint64                   { return uint64(p) }
func (revokedPass) Renew(context.Context, uint64) error { return rpctypes.ErrGRPCPermissionDenied }

// TestGetsRespectTheAuthFence: each get of a batch is judged by its own permission.
func TestGetsRespectTheAuthFence(t *testing.T) {
	for _, id := range []ids.NodeID{leaderNode, followerNode, outsideNode} {
		runGets(t, func(c *clienttest.Cluster) {
			n := c.Nodes[id]
			c.Nodes[leaderNode].Fence = 5
			release := holdClaims(c.Nodes[leaderNode])
			var wg sync.WaitGroup
			for i := range 40 {
				wg.Go(func() {
					version, want := revokedPass(5), error(nil)
					if i%2 == 0 {
						version, want = 4, rpctypes.ErrGRPCPermissionDenied
					}
					if _, err := n.Client.Read(auth.WithPass(context.Background(), version), get("a")); !errors.Is(err, want) {
						t.Errorf("node %v, version %d: error %v, want %v", id, version, err, want)
					}
				})
			}
			synctest.Wait()
			release()
			wg.Wait()
			if calls := n.Calls(router.CallRange); calls > 20 {
				t.Errorf("node %v repeated %d gets, although only 20 were outdated", id, calls)
			}
		})
	}
}

// TestLockedGetLeavesItsBatch: the cluster fails the test if a key is read under its lock.
func TestLockedGetLeavesItsBatch(t *testing.T) {
	for _, id := range []ids.NodeID{leaderNode, followerNode, outsideNode} {
		runGets(t, func(c *clienttest.Cluster) {
			n, begun := c.Nodes[id], time.Now()
			c.LockKey("a", 1, clienttest.Soon(time.Second))
			inOneBatch(t, c, n, func() { expectValue(t, n, "a", "a") }, func() {
				if expectValue(t, n, "z", "z"); time.Since(begun) > 0 {
					t.Errorf("node %v: the other get took %v", id, time.Since(begun))
				}
			})
		})
	}
}

// TestStalledReplicaSparesItsBatch: a replica that applies nothing delays the other gets of a remote batch once,
// briefly, and local gets never.
func TestStalledReplicaSparesItsBatch(t *testing.T) {
	for id, first := range map[ids.NodeID]time.Duration{leaderNode: 0, outsideNode: pace.PatienceMin} {
		runGets(t, func(c *clienttest.Cluster) {
			c.Nodes[leaderNode].Stalled = rangeOfA
			nodes := []ids.NodeID{id, id}
			if id == outsideNode {
				nodes = append(nodes, outsideNode+1) // it has not yet learned to give the range its own batches
			}
			for i, id := range nodes {
				n, begun, limit := c.Nodes[id], time.Now(), time.Duration(0)
				if i == 0 {
					limit = first
				}
				stalled := func() {
					ctx, cancel := context.WithTimeout(context.Background(), 200*time.Millisecond)
					defer cancel()
					if resp, err := n.Client.Read(ctx, get("a")); err == nil {
						t.Errorf("node %v read a stalled replica: %v", id, resp)
					}
				}
				inOneBatch(t, c, n, stalled, func() {
					if expectValue(t, n, "z", "z"); time.Since(begun) > limit {
						t.Errorf("node %v: the other get took %v, want at most %v", id, time.Since(begun), limit)
					}
				})
			}
		})
	}
}

// TestGetsFollowTheirRange: after one get has met a change, the next is batched again.
func TestGetsFollowTheirRange(t *testing.T) {
	runGets(t, func(c *clienttest.Cluster) {
		n := c.Nodes[outsideNode]
		for i, change := range []func(){
			func() { c.Lead(rangeOfZ, 2) }, func() { c.Split("x") }, func() { c.Move(c.Ranges()[2].ID, 5, 1, 2) },
		} {
			change()
			value := fmt.Sprint(i)
			c.Nodes[3].Put(t, "z", value)
			expectValue(t, n, "z", value)
			single := n.Calls(router.CallRange)
			if expectValue(t, n, "z", value); n.Calls(router.CallRange) != single {
				t.Errorf("change %d: the second get was not served in a batch", i)
			}
		}
	})
}

// TestGetsAvoidASilentLeader: after one timeout, a get asks the other replicas.
func TestGetsAvoidASilentLeader(t *testing.T) {
	for _, id := range []ids.NodeID{followerNode, outsideNode} {
		runGets(t, func(c *clienttest.Cluster) {
			n := c.Nodes[id]
			c.Lead(rangeOfA, 3)
			expectValue(t, n, "a", "a")
			defer holdClaims(c.Nodes[3])()
			time.AfterFunc(time.Second, func() { c.Lead(rangeOfA, 1) })
			n.OnCall = func(to ids.NodeID, _ router.CallKind, _ []byte) (error, bool) {
				if to == 3 && c.Leader(rangeOfA) == 1 {
					t.Errorf("node %v asks the silent node again", id)
				}
				return nil, true
			}
			expectValue(t, n, "a", "a")
		})
	}
}

// TestGetKeepsItsDeadline: the time in a batch counts.
func TestGetKeepsItsDeadline(t *testing.T) {
	runGets(t, func(c *clienttest.Cluster) {
		defer holdClaims(c.Nodes[leaderNode])()
		for _, id := range []ids.NodeID{leaderNode, followerNode} {
			begun := time.Now()
			_, err := c.Nodes[id].Client.Read(context.Background(), get("a"))
			if took := time.Since(begun); status.Code(err) != codes.Unavailable || took != 7*time.Second {
				t.Errorf("node %v: error %v after %v, want a timeout after 7s", id, err, took)
			}
		}
	})
}

// TestGetsReplyIsBounded: a reply exceeds neither the size of a message nor the memory for other nodes' reads.
func TestGetsReplyIsBounded(t *testing.T) {
	const valueBytes = 512 << 10
	for name, tc := range map[string]struct {
		limit, taken int64
		most         int
	}{
		"message size": {0, 0, 8 << 20},
		"memory":       {1 << 30, 128<<20 - 4*valueBytes, valueBytes + 1<<10},
	} {
		runGets(t, func(c *clienttest.Cluster) {
			n := c.Nodes[leaderNode]
			n.Put(t, "a", strings.Repeat("v", valueBytes))
			n.Memory = budget.New(tc.limit)
			n.Open(router.Config{})
			others, _ := n.Memory.TakeNow(budget.Pieces, tc.taken)
			call := &pontoonpb.GetsCall{}
			for range 20 {
				call.Items = append(call.Items, &pontoonpb.GetItem{
					RangeId: uint64(rangeOfA), Generation: 1, Request: marshal(t, get("a")),
				})
			}
			size := 0
			n.Client.HandleGets(outsideNode, marshal(t, call), func(reply []byte, _ error) { size = len(reply) })
			synctest.Wait()
			if size < valueBytes || size > tc.most {
				t.Errorf("%s: the reply has %d bytes, want one value and at most %d", name, size, tc.most)
			}
			others.Done()
			usage, _ := n.Memory.Usage()
			for _, u := range usage {
				if u.Granted != 0 {
					t.Errorf("%s: %v still hold %d bytes", name, u.Class, u.Granted)
				}
			}
		})
	}
}

func marshal(t *testing.T, m proto.Message) []byte {
	b, err := proto.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func TestMalformedGets(t *testing.T) {
	runGets(t, func(c *clienttest.Cluster) {
		with := func(request []byte) []byte {
			return marshal(t, &pontoonpb.GetsCall{Items: []*pontoonpb.GetItem{{Request: request}}})
		}
		list := marshal(t, &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("b")})
		for _, payload := range [][]byte{nil, {0xff}, with(nil), with([]byte{0xff}), with(list)} {
			var got error
			c.Nodes[leaderNode].Client.HandleGets(outsideNode, payload, func(_ []byte, err error) { got = err })
			if status.Code(got) != codes.InvalidArgument {
				t.Errorf("call %x: error %v", payload, got)
			}
		}
	})
}

// TestSlownessAddsNoCalls: while every claim and every apply is slow, a node has one batch in flight, and no get
// is repeated.
func TestSlownessAddsNoCalls(t *testing.T) {
	const claim, lag, rounds = 300 * time.Millisecond, 1250 * time.Millisecond, 10
	for id, kind := range map[ids.NodeID]router.CallKind{
		followerNode: router.CallConfirm, outsideNode: router.CallGets,
	} {
		runGets(t, func(c *clienttest.Cluster) {
			n := c.Nodes[id]
			delayClaims(c.Nodes[leaderNode], claim)
			expectValue(t, n, "a", "a") // the queues learn how slow the leader is
			c.Do(put("b", "b"))
			rev := c.Current()
			time.AfterFunc(lag, func() { c.Spread(rev, leaderNode) })
			var wg sync.WaitGroup
			for range rounds * 100 {
				wg.Go(func() { expectValue(t, n, "a", "a") })
				time.Sleep(claim / 100)
			}
			wg.Wait()
			if calls, single := n.Calls(kind), n.Calls(router.CallRange); single > 0 ||
				calls > rounds+3+router.FewGets {
				t.Errorf("node %v: %d batches and %d single calls in %d round trips", id, calls, single, rounds)
			}
		})
	}
}
