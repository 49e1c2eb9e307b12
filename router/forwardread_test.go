package router_test

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/router/clienttest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// runForwarding runs f with a node that has no replica of the keys below m. The nodes have no coordinators, so a Txn that
// reached one would panic.
func runForwarding(t *testing.T, upgraded bool, f func(c *clienttest.Cluster, n *clienttest.Node)) {
	clienttest.Run(t, 5, []string{"m"}, func(c *clienttest.Cluster) {
		for _, n := range c.Nodes {
			n.Open(router.Config{ForwardsReads: func() bool { return upgraded }})
			n.Client.Learn(c.Ranges()...)
			n.Handlers = map[router.CallKind]clienttest.Handler{router.CallForward: n.Client.HandleForward(router.Coordinators{Spare: func() bool { return true }})}
		}
		n := c.Nodes[outsideNode]
		n.Put(t, "a", "old")
		f(c, n)
	})
}

func txnOfReads(reads ...*pb.RangeRequest) *pb.TxnRequest {
	req := &pb.TxnRequest{}
	for _, r := range reads {
		req.Success = append(req.Success, opGet(r))
	}
	return req
}

// expectLatest writes a at its leader, and fails the test unless a Txn that begins with a read of a sees that.
func expectLatest(t *testing.T, c *clienttest.Cluster, n *clienttest.Node, req *pb.TxnRequest, value string) {
	t.Helper()
	rev := c.Nodes[c.Leader(rangeOfA)].Put(t, "a", value)
	resp, err := n.Txn(context.Background(), req)
	if err != nil {
		t.Fatal(err)
	}
	got := resp.Responses[0].GetResponseRange().Kvs[0]
	if string(got.Value) != value || resp.Header.Revision != rev {
		t.Errorf("read revision %d of the key at %d, want %d", got.ModRevision, resp.Header.Revision, rev)
	}
}

func TestForwardedRead(t *testing.T) {
	runForwarding(t, true, func(c *clienttest.Cluster, n *clienttest.Node) {
		others := n.Calls(router.CallRange)
		expectLatest(t, c, n, txnOfReads(get("a"), get("b")), "new")
		others = n.Calls(router.CallRange) + n.Calls(router.CallConfirm) - others
		if forwarded := n.Calls(router.CallForward); forwarded != 1 || others != 0 {
			t.Errorf("%d forwarded requests and %d other calls, want 1 and 0", forwarded, others)
		}
	})
}

func TestReadIsNotForwarded(t *testing.T) {
	for _, test := range []struct {
		name     string
		upgraded bool
		node     ids.NodeID
		second   *pb.RangeRequest
		near     ids.NodeID
	}{
		{"during an upgrade", false, outsideNode, get("b"), 0},
		{"with a replica", true, followerNode, get("b"), 0},
		{"two ranges", true, outsideNode, get("z"), 0},
		{"a list", true, outsideNode, fromA("c"), 0},
		{"a follower is near", true, outsideNode, get("b"), followerNode},
	} {
		t.Run(test.name, func(t *testing.T) {
			runForwarding(t, test.upgraded, func(c *clienttest.Cluster, _ *clienttest.Node) {
				n := c.Nodes[test.node]
				if test.near != 0 {
					n.Meter.SetNear(n.ID, test.near)
				}
				expectLatest(t, c, n, txnOfReads(get("a"), test.second), "new")
				if n.Calls(router.CallForward) > 0 {
					t.Error("the Txn was forwarded")
				}
			})
		})
	}
}

// A forwarded read is retried like any other, where a write would have an unknown outcome.
func TestForwardedReadFails(t *testing.T) {
	respond := func(err error) func(*clienttest.Cluster) {
		return func(c *clienttest.Cluster) {
			c.Nodes[leaderNode].Handlers[router.CallForward] = func(_ ids.NodeID, _ []byte, reply func([]byte, error)) {
				if err != nil {
					reply(nil, err)
				}
			}
		}
	}
	for name, fail := range map[string]func(*clienttest.Cluster){
		"a new leader": func(c *clienttest.Cluster) { c.Lead(rangeOfA, followerNode) },
		"no response":  respond(nil),
		"a timeout":    respond(rpctypes.ErrGRPCTimeout),
		"a deadline":   respond(status.Error(codes.DeadlineExceeded, "too late")),
		"a lost connection": func(c *clienttest.Cluster) {
			c.Nodes[outsideNode].OnCall = func(_ ids.NodeID, kind router.CallKind, _ []byte) (error, bool) {
				if kind == router.CallForward {
					return clienttest.ErrLost, true
				}
				return nil, true
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			runForwarding(t, true, func(c *clienttest.Cluster, n *clienttest.Node) {
				fail(c)
				expectLatest(t, c, n, txnOfReads(get("a")), "new")
			})
		})
	}
}

// After a leader has left a forwarded read without a response, the read does not wait for it a second time.
func TestForwardedReadLeavesSilentLeader(t *testing.T) {
	runForwarding(t, true, func(c *clienttest.Cluster, n *clienttest.Node) {
		c.Lead(rangeOfA, followerNode)
		c.Nodes[leaderNode].Handlers[router.CallForward] = func(ids.NodeID, []byte, func([]byte, error)) {}
		n.OnCall = func(to ids.NodeID, kind router.CallKind, _ []byte) (error, bool) {
			if _, hint := n.Client.Leader(ids.UserKey([]byte("a"))); kind == router.CallConfirm && hint == leaderNode {
				t.Errorf("node %v is asked while the silent node still counts as the leader", to)
			}
			return nil, true
		}
		expectLatest(t, c, n, txnOfReads(get("a")), "new")
	})
}

// Reads that have to wait take only a part of the leader's capacity for forwarded requests.
func TestForwardedReadsAreLimited(t *testing.T) {
	runForwarding(t, true, func(c *clienttest.Cluster, n *clienttest.Node) {
		const excess = 5
		release := holdClaims(c.Nodes[leaderNode])
		var wg sync.WaitGroup
		for range router.ForwardedReadsMax + excess {
			wg.Go(func() {
				if _, err := n.Txn(context.Background(), txnOfReads(get("a"))); err != nil {
					t.Error(err)
				}
			})
		}
		synctest.Wait()
		if n.Calls(router.CallConfirm) == 0 {
			t.Error("the leader has accepted all reads")
		}
		release()
		wg.Wait()
	})
}

// A large response is read in the usual way, which counts its memory on the client's node.
func TestLargeReadIsNotForwarded(t *testing.T) {
	runForwarding(t, true, func(c *clienttest.Cluster, n *clienttest.Node) {
		expectLatest(t, c, n, txnOfReads(get("a")), strings.Repeat("v", 100<<10))
		if n.Calls(router.CallConfirm) == 0 {
			t.Error("the leader has returned the response")
		}
	})
}

func TestForwardedReadRespectsTheAuthFence(t *testing.T) {
	runForwarding(t, true, func(c *clienttest.Cluster, n *clienttest.Node) {
		c.Nodes[leaderNode].Fence = 5
		read := func(version uint64) error {
			_, err := n.Txn(auth.WithPass(context.Background(), revokedPass(version)), txnOfReads(get("a")))
			return err
		}
		if err := read(4); !errors.Is(err, rpctypes.ErrGRPCPermissionDenied) {
			t.Errorf("below the fence: error %v, want a denial", err)
		}
		if err := read(5); err != nil {
			t.Errorf("at the fence: %v", err)
		}
	})
}

// A serializable read includes the revision of a forwarded read, even if the local replica of its own range lags.
func TestForwardedReadRaisesReportedRevision(t *testing.T) {
	runForwarding(t, true, func(c *clienttest.Cluster, _ *clienttest.Node) {
		n := c.Nodes[4] // it has a replica of z, but not of a
		read := &pb.RangeRequest{Key: []byte("z"), Serializable: true}
		n.Get(t, read)
		c.Lag = 10 * time.Millisecond
		c.Nodes[2].Put(t, "z", "new")
		expectLatest(t, c, n, txnOfReads(get("a")), "new")
		if resp := n.Get(t, read); resp.Count != 1 || n.Calls(router.CallForward) != 1 {
			t.Errorf("read %v after %d forwarded requests", resp, n.Calls(router.CallForward))
		}
	})
}
