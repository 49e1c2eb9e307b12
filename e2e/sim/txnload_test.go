package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// stepLoad is a cluster of six nodes and three replicas that counts the steps between its nodes.
type stepLoad struct {
	*Cluster
	gauges gauges

	stepsMu sync.Mutex
	steps   map[string]float64 // by kind
}

// stepCounter is the transport of a node of a stepLoad.
type stepCounter struct {
	node.PeerTransport
	load *stepLoad
}

func (s stepCounter) Handle(m transport.Method, h transport.Handler) {
	s.PeerTransport.Handle(m, func(from ids.NodeID, payload []byte, reply func([]byte, error)) {
		var multi pontoonpb.MultiCall
		if m == transport.MethodRange {
			s.load.count(payload)
		} else if m == transport.MethodSteps && proto.Unmarshal(payload, &multi) == nil {
			s.load.count(multi.Calls...)
		}
		h(from, payload, reply)
	})
}

// count counts one call and its steps.
func (l *stepLoad) count(steps ...[]byte) {
	l.stepsMu.Lock()
	defer l.stepsMu.Unlock()
	for _, payload := range steps {
		if call := new(pontoonpb.RangeCall); proto.Unmarshal(payload, call) == nil {
			l.steps[call.Kind.String()]++
			l.steps[call.Kind.String()+" calls"] += 1 / float64(len(steps))
		}
	}
}

func newStepLoad(t *testing.T) *stepLoad {
	l := &stepLoad{steps: map[string]float64{}}
	l.Cluster = New(t, Options{Seed: 1, Nodes: 6, Splits: 14, Policy: node.LeadersSpread, Configure: func(i int, cfg *node.Config) {
		l.gauges.configure(i, cfg)
		open := cfg.Transport
		cfg.Transport = func(p node.TransportParams) (node.PeerTransport, error) {
			inner, err := open(p)
			return stepCounter{inner, l}, err
		}
	}})
	paused := []byte(`{"paused": {"leaders": true, "replicas": true, "spread": true, "hot": true}}`)
	l.must(l.Node(1).Process().PutSetting(t.Context(), "balance", paused))
	time.Sleep(5 * time.Second)
	return l
}

// slowDown delays every message. The nodes remember the fast network, so they take this for queueing.
func (l *stepLoad) slowDown(delay time.Duration) {
	for from := 1; from <= l.Size(); from++ {
		for to := 1; to <= l.Size(); to++ {
			if from != to {
				l.SlowLink(from, to, delay, delay/10)
			}
		}
	}
}

// loadRequest sends one request through a node. key returns a new random key.
type loadRequest func(ctx context.Context, n *Node, key func() string) error

// measure runs concurrent clients on all nodes, and returns the steps and log entries per request.
func (l *stepLoad) measure(t *testing.T, request loadRequest) map[string]float64 {
	const clients, each = 600, 3
	l.stepsMu.Lock()
	clear(l.steps)
	l.stepsMu.Unlock()
	before := l.gauges.sum(t, "pontoon_raft_proposals_total")
	var wg sync.WaitGroup
	for i := range clients {
		wg.Go(func() {
			rng := rand.New(rand.NewPCG(l.Seed(), uint64(i)))
			key := func() string { return fmt.Sprint(Key(rng.IntN(Keys)), "/", rng.Uint64()) }
			for range each {
				if err := request(t.Context(), l.Node(i%l.Size()+1), key); err != nil {
					t.Errorf("client %d: %v", i, err)
				}
			}
		})
	}
	wg.Wait()
	time.Sleep(3 * time.Second) // for the cleanup
	counts := map[string]float64{"entries": (l.gauges.sum(t, "pontoon_raft_proposals_total") - before) / (clients * each)}
	l.stepsMu.Lock()
	defer l.stepsMu.Unlock()
	for kind, n := range l.steps {
		counts[kind] = n / (clients * each)
	}
	return counts
}

// expectCounts checks the same limits on a fast cluster, and on one where every message is slow.
func expectCounts(t *testing.T, slow time.Duration, limits map[string]float64, request loadRequest) {
	bubble(t, func(t *testing.T) {
		l := newStepLoad(t)
		for _, delay := range []time.Duration{0, slow} {
			if delay > 0 {
				l.slowDown(delay)
			}
			counts := l.measure(t, request)
			for name, limit := range limits {
				t.Logf("extra delay %v: %s per request is %.3f", delay, name, counts[name])
				if counts[name] > limit {
					t.Errorf("extra delay %v: %s per request is %.3f, want at most %v", delay, name, counts[name], limit)
				}
			}
		}
	})
}

// TestTxnCounts: under load, transactions on two random keys share their steps and entries. Slowness adds none.
func TestTxnCounts(t *testing.T) {
	longtest.Skip(t)
	// A node probes a slow range with a Forget if it has not learned its leader yet.
	limits := map[string]float64{"PREPARE": 0.5, "RESOLVE": 0.35, "YIELD": 0.01, "FORGET": 0.1, "QUERY": 0.002, "entries": 0.45}
	expectCounts(t, 80*time.Millisecond, limits, func(ctx context.Context, n *Node, key func() string) error {
		return errorOf(n.KV().Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{opPut(key(), "v"), opPut(key(), "v")}}))
	})
}

// TestLeasedPutCounts: under load, grants and the registrations of first puts share their calls and entries.
func TestLeasedPutCounts(t *testing.T) {
	longtest.Skip(t)
	// The first writes of a burst go alone.
	limits := map[string]float64{"GRANT_LEASE": 0.3, "REGISTER_SPAN": 0.15, "LEASE_BATCH": 0.1, "entries": 0.3}
	expectCounts(t, 80*time.Millisecond, limits, func(ctx context.Context, n *Node, key func() string) error {
		lease, err := n.Lease().LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 600})
		if err != nil {
			return err
		}
		return errorOf(n.KV().Put(ctx, &pb.PutRequest{Key: []byte(key()), Lease: lease.ID}))
	})
}
