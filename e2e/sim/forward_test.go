package sim

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

type forwardInterceptor struct {
	node.PeerTransport
	wrap func(transport.Handler) transport.Handler
}

func (f forwardInterceptor) Handle(m transport.Method, h transport.Handler) {
	if m == transport.MethodForward {
		h = f.wrap(h)
	}
	f.PeerTransport.Handle(m, h)
}

// interceptForwards wraps a node's handler of forwarded requests.
func interceptForwards(cfg *node.Config, wrap func(transport.Handler) transport.Handler) {
	open := cfg.Transport
	cfg.Transport = func(p node.TransportParams) (node.PeerTransport, error) {
		t, err := open(p)
		return forwardInterceptor{t, wrap}, err
	}
}

// rejectForward responds like a node that is out of memory.
func rejectForward(_ ids.NodeID, _ []byte, reply func([]byte, error)) {
	reply(nil, status.Error(codes.ResourceExhausted, "out of memory"))
}

// forwarding is a cluster whose leaders are all on one node, and a client on another.
type forwarding struct {
	*Cluster
	trap           trap
	leader, client int
	forwards       atomic.Int64
	overloaded     atomic.Bool // all nodes reject forwarded requests
}

func newForwarding(t *testing.T) *forwarding {
	f := &forwarding{}
	configure := func(i int, cfg *node.Config) {
		cfg.BcryptCost = 4
		f.trap.configure(i, cfg)
		interceptForwards(cfg, func(h transport.Handler) transport.Handler {
			return func(from ids.NodeID, payload []byte, reply func([]byte, error)) {
				if f.forwards.Add(1); f.overloaded.Load() {
					rejectForward(from, payload, reply)
				} else {
					h(from, payload, reply)
				}
			}
		})
	}
	f.Cluster = New(t, Options{Seed: 1, Policy: node.LeadersGathered, Configure: configure})
	time.Sleep(3 * time.Second)
	f.leader = f.Sequencer()
	f.client = f.leader%3 + 1
	return f
}

// write puts two keys in different ranges. Each execution raises their versions.
func (f *forwarding) write(ctx context.Context) error {
	r := &pb.TxnRequest{Success: []*pb.RequestOp{opPut(anchorKey, "v"), opPut(bystander, "v")}}
	return errorOf(f.Node(f.client).Process().ClientKV().Txn(ctx, r))
}

func (f *forwarding) expectExecutions(want int64) {
	f.t.Helper()
	for _, key := range []string{anchorKey, bystander} {
		var got int64
		f.Eventually(ProgressWithin, "get "+key, func() error {
			r, err := f.Node(f.client).KV().Range(auth.AsNode(context.Background()), &pb.RangeRequest{Key: []byte(key)})
			for _, kv := range r.GetKvs() {
				got = kv.Version
			}
			return err
		})
		if got != want {
			f.t.Errorf("%s was written %d times, want %d", key, got, want)
		}
	}
}

// TestForwarding: the anchor's leader coordinates after one hop. If it has no memory for that, the client's node
// does. The same holds for a revocation.
func TestForwarding(t *testing.T) {
	bubble(t, func(t *testing.T) {
		f := newForwarding(t)
		for _, want := range []int{f.leader, f.client} {
			f.overloaded.Store(want == f.client)
			f.forwards.Store(0)
			coordinator := 0
			f.trap.set("committed", func(i int) { coordinator = i })
			if err := f.write(t.Context()); err != nil || coordinator != want {
				t.Errorf("node %d has coordinated, want %d; error %v", coordinator, want, err)
			}
			n := f.Node(f.client)
			f.must(errorOf(n.Lease().LeaseGrant(t.Context(), &pb.LeaseGrantRequest{ID: 7, TTL: 60})))
			put, err := n.KV().Put(t.Context(), &pb.PutRequest{Key: []byte(secondKey), Lease: 7})
			f.must(err)
			revoked, err := n.Lease().LeaseRevoke(t.Context(), &pb.LeaseRevokeRequest{ID: 7})
			if err != nil || revoked.Header.Revision != put.Header.Revision+1 || f.forwards.Load() != 2 {
				t.Errorf("revocation: %v, error %v, after %d forwarded calls", revoked, err, f.forwards.Load())
			}
			_, err = n.Lease().LeaseRevoke(t.Context(), &pb.LeaseRevokeRequest{ID: 7})
			if !errors.Is(err, rpctypes.ErrGRPCLeaseNotFound) {
				t.Errorf("second revocation: %v", err)
			}
		}
		f.expectExecutions(2)
	})
}

// TestForwardedReplyLost: the outcome is unknown, and the transaction does not run again.
func TestForwardedReplyLost(t *testing.T) {
	bubble(t, func(t *testing.T) {
		f := newForwarding(t)
		f.trap.set("committed", f.Kill)
		if err := f.write(t.Context()); !errors.Is(err, rpctypes.ErrGRPCTimeoutDueToLeaderFail) {
			t.Errorf("error %v, want that of an unknown outcome", err)
		}
		f.expectExecutions(1)
	})
}

// TestForwardedPermission changes the client's permissions just before the Commit. Its own node decides again.
func TestForwardedPermission(t *testing.T) {
	bubble(t, func(t *testing.T) {
		f := newForwarding(t)
		workers := f.addWorkers(2)
		ctx := metadata.NewIncomingContext(t.Context(), metadata.Pairs(rpctypes.TokenFieldNameGRPC, workers[0].token))
		f.trap.set("before-commit", func(int) { workers[1].setRole(f.Cluster, 0, false) })
		if err := f.write(ctx); err != nil || f.forwards.Load() != 2 {
			t.Errorf("another user lost its role: error %v after %d forwarded calls", err, f.forwards.Load())
		}
		f.trap.set("before-commit", func(int) { workers[0].setRole(f.Cluster, 0, false) })
		if err := f.write(ctx); !errors.Is(err, rpctypes.ErrGRPCPermissionDenied) {
			t.Errorf("the client lost its role: error %v", err)
		}
		f.expectExecutions(1)
	})
}
