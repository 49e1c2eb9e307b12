package router_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/router/clienttest"
	"github.com/pontoon-kv/pontoon/router/replicas"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

// zonedNode is outsideNode, in the zone of followerNode.
type zonedNode struct {
	*clienttest.Node
	distant atomic.Int64          // reads sent to other zones
	failure atomic.Pointer[error] // of calls to the follower
}

func newZonedNode(c *clienttest.Cluster) *zonedNode {
	n := &zonedNode{Node: c.Nodes[outsideNode]}
	n.Meter.SetNear(outsideNode, followerNode)
	n.OnCall = func(to ids.NodeID, kind router.CallKind, _ []byte) (error, bool) {
		if err := n.failure.Load(); err != nil && to == followerNode {
			return *err, false
		}
		if to != followerNode && kind != router.CallConfirm {
			n.distant.Add(1)
		}
		return nil, true
	}
	return n
}

func (n *zonedNode) suspended() bool {
	synctest.Wait()
	return n.Client.Replicas().Suspended(replicas.Choice{Node: followerNode, Leader: leaderNode})
}

func fromA(end string) *pb.RangeRequest {
	return &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte(end)}
}

type readOfA func(context.Context, *zonedNode) (*pb.RangeResponse, error)

func plainRead(req *pb.RangeRequest) readOfA {
	return func(ctx context.Context, n *zonedNode) (*pb.RangeResponse, error) { return n.Client.Read(ctx, req) }
}

func (read readOfA) expect(t *testing.T, n *zonedNode, want string, within time.Duration) {
	t.Helper()
	begun := time.Now()
	resp, err := read(context.Background(), n)
	if took := time.Since(begun); len(resp.GetKvs()) == 0 || string(resp.Kvs[0].Value) != want || took > within {
		t.Errorf("got %v, error %v after %v; want %q within %v", resp, err, took, want, within)
	}
}

// eachRead runs f for each kind of read whose first key is a.
func eachRead(t *testing.T, f func(*testing.T, *clienttest.Cluster, *zonedNode, readOfA)) {
	for name, read := range map[string]readOfA{
		"get": plainRead(get("a")), "list": plainRead(fromA("b")), "cross-range list": plainRead(fromA("zz")),
		"serializable": plainRead(&pb.RangeRequest{Key: []byte("a"), Serializable: true}),
		"stream": func(ctx context.Context, n *zonedNode) (resp *pb.RangeResponse, err error) {
			err = n.Client.Stream(ctx, fromA("b"), func(r *pb.RangeResponse) error { resp = r; return nil })
			return resp, err
		},
		"txn": func(ctx context.Context, n *zonedNode) (*pb.RangeResponse, error) {
			resp, err := n.Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: fromA("zz")}}}})
			if err != nil {
				return nil, err
			}
			return resp.Responses[0].GetResponseRange(), nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			runGets(t, func(c *clienttest.Cluster) { f(t, c, newZonedNode(c), read) })
		})
	}
}

// The cluster fails the test if a replica is read before it has applied the revision, or under a lock.
func TestFollowerReadsAreCurrent(t *testing.T) {
	eachRead(t, func(t *testing.T, c *clienttest.Cluster, n *zonedNode, read readOfA) {
		c.Lag = 10 * time.Millisecond
		c.Nodes[leaderNode].Put(t, "a", "new")
		read.expect(t, n, "new", c.Lag)
		time.Sleep(router.FreshFor)
		if n.distant.Load() > 0 {
			t.Errorf("%d reads left the zone", n.distant.Load())
		}
		c.LockKey("a", 0, nil)
		c.Nodes[leaderNode].Put(t, "a", "locked")
		read.expect(t, n, "locked", 3*c.Lag)
	})
}

func TestFollowerReadsRespectTheAuthFence(t *testing.T) {
	eachRead(t, func(t *testing.T, c *clienttest.Cluster, n *zonedNode, read readOfA) {
		c.Nodes[leaderNode].Fence = 5
		if _, err := read(auth.WithPass(context.Background(), revokedPass(4)), n); !errors.Is(err, rpctypes.ErrGRPCPermissionDenied) {
			t.Errorf("error %v, want a denial", err)
		}
	})
}

// A bad follower delays one read briefly, and later ones not at all. It is used again when it has recovered.
func TestBadFollowerIsSuspended(t *testing.T) {
	for name, failure := range map[string]error{
		"lagging": nil, "unreachable": clienttest.ErrLost, "no snapshot": &ids.WrongRangeError{Range: rangeOfA},
		"redirects": &ids.NotLeaderError{Leader: leaderNode}, "overloaded disk": rpctypes.ErrGRPCRequestTooManyRequests,
	} {
		t.Run(name, func(t *testing.T) {
			eachRead(t, func(t *testing.T, c *clienttest.Cluster, n *zonedNode, read readOfA) {
				c.NoDirectory.Store(true) // the route must survive
				if c.Lag = time.Minute; failure != nil {
					n.failure.Store(&failure)
				}
				c.Nodes[leaderNode].Put(t, "a", "new")
				read.expect(t, n, "new", 150*time.Millisecond)
				for range 50 {
					time.Sleep(time.Second)
					if read.expect(t, n, "new", 0); !n.suspended() {
						t.Error("the follower is in use")
						return
					}
				}
				n.failure.Store(nil)
				time.Sleep(time.Minute)
				n.distant.Store(0)
				if read.expect(t, n, "new", 0); n.distant.Load() > 0 {
					t.Error("reads have not returned to the zone")
				}
			})
		})
	}
}

func TestFollowerWithoutLeaderDelaysNothing(t *testing.T) {
	eachRead(t, func(t *testing.T, c *clienttest.Cluster, n *zonedNode, read readOfA) {
		c.Lag, c.Nodes[followerNode].OnCall = time.Hour, clienttest.Unreachable
		c.Nodes[leaderNode].Put(t, "a", "new")
		read.expect(t, n, "new", 100*time.Millisecond)
	})
}

// A slow leader is not its follower's fault, and does not delay the follower's ranges with other leaders.
func TestSlowLeaderBehindFollower(t *testing.T) {
	runGets(t, func(c *clienttest.Cluster) {
		n := newZonedNode(c)
		c.Lead(rangeOfZ, 3)
		expectValue(t, n.Node, "z", "z")
		synctest.Wait()
		delayClaims(c.Nodes[leaderNode], 400*time.Millisecond)
		n.distant.Store(0)
		var wg sync.WaitGroup
		for range 100 {
			wg.Go(func() { expectValue(t, n.Node, "a", "a") })
			wg.Go(func() { plainRead(get("z")).expect(t, n, "z", 0) })
		}
		if wg.Wait(); n.suspended() || n.distant.Load() > 1 {
			t.Errorf("suspended: %v, with %d calls to other zones; want one check", n.suspended(), n.distant.Load())
		}
		time.Sleep(time.Second) // for the check's claims
	})
}

// Only the second range of a batch of counts lags, so the follower passes every check.
func TestFollowerThatPassesItsChecks(t *testing.T) {
	clienttest.Run(t, 5, []string{"b", "c", "d", "e", "f"}, func(c *clienttest.Cluster) {
		for _, d := range c.Ranges() {
			c.Move(d.ID, 1, 2, 3)
		}
		n, req, begun := newZonedNode(c), fromA("z"), time.Now()
		c.Nodes[followerNode].Stalled, req.CountOnly = rangeOfA+1, true
		n.Put(t, "b", "b")
		if resp := n.Get(t, req); resp.Count != 1 || time.Since(begun) > time.Second {
			t.Errorf("got %v after %v", resp, time.Since(begun))
		}
	})
}

// The follower's read hangs on its way to the leader of a lock, which an empty read does not meet.
func TestHangingFollowerIsSuspended(t *testing.T) {
	runGets(t, func(c *clienttest.Cluster) {
		n, hold := newZonedNode(c), make(chan struct{})
		defer close(hold)
		c.LockKey("a", 1, nil)
		c.Nodes[followerNode].OnCall = func(_ ids.NodeID, kind router.CallKind, _ []byte) (error, bool) {
			if kind == router.CallRange {
				<-hold
			}
			return nil, true
		}
		if plainRead(fromA("b")).expect(t, n, "a", time.Second); !n.suspended() {
			t.Error("the follower is in use")
		}
	})
}

// Otherwise every page of a watcher's history would wait for it first.
func TestFollowerWithHangingHistoryIsSuspended(t *testing.T) {
	runGets(t, func(c *clienttest.Cluster) {
		n := newZonedNode(c)
		d, _ := n.Client.Cached(ids.UserKey([]byte("a")))
		_, err := n.Client.TryReplicas(context.Background(), n.Client.RouteOf(d), func(ctx context.Context, node ids.NodeID) error {
			if node == followerNode {
				<-ctx.Done()
			}
			return ctx.Err()
		})
		if err != nil || !n.suspended() {
			t.Errorf("error %v, suspended: %v", err, n.suspended())
		}
	})
}

func TestPartsBringTheirClaims(t *testing.T) {
	runGets(t, func(c *clienttest.Cluster) {
		follower := c.Nodes[followerNode]
		follower.Ignorant = true
		if plainRead(fromA("zz")).expect(t, newZonedNode(c), "a", 0); follower.Calls(router.CallConfirm) > 0 {
			t.Error("the follower asked for claims")
		}
	})
}

// Random reads, including batched counts, stay in their zone and match the keyspace.
func TestRandomReadsStayInZone(t *testing.T) {
	seed := longtest.NextSeed(t)
	clienttest.Run(t, 5, []string{"05", "10", "15", "20", "25", "30", "35"}, func(c *clienttest.Cluster) {
		n, rng := newZonedNode(c), rand.New(rand.NewPCG(seed, 0))
		for _, d := range c.Ranges() {
			c.Move(d.ID, 1, 2, 3)
		}
		c.Load(rng, 100)
		for range 200 {
			req := clienttest.RandomRange(rng, int64(c.Current()))
			want := c.Do(proto.Clone(req))
			got, err := n.Client.Read(context.Background(), req)
			if want.Err != nil && len(req.RangeEnd) == 0 { // a batch declines a get that fails, so the leader gives the error
				synctest.Wait()
				n.distant.Store(0)
			}
			if (err == nil) != (want.Err == nil) || err == nil && !proto.Equal(got, want.Response) || n.distant.Load() > 0 {
				t.Errorf("seed %d, %v: got %v, error %v, %d distant reads; want %v", seed, req, got, err, n.distant.Load(), want.Response)
				return
			}
		}
	})
}
