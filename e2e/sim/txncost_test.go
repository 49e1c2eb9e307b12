package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// costRig has six nodes, three replicas, and a range for each Key.
type costRig struct {
	*Cluster
	gauges gauges
	calls  [256]atomic.Int64 // between nodes, by transport.Method
}

// methodCounter is the transport of a node of a costRig.
type methodCounter struct {
	node.PeerTransport
	rig *costRig
}

func (c methodCounter) Handle(m transport.Method, h transport.Handler) {
	c.PeerTransport.Handle(m, func(from ids.NodeID, payload []byte, reply func([]byte, error)) {
		c.rig.calls[m].Add(1)
		h(from, payload, reply)
	})
}

func newCostRig(t *testing.T) *costRig {
	r := &costRig{}
	r.Cluster = New(t, Options{
		Seed: 1, Nodes: 6, Splits: Keys - 1, Policy: node.LeadersSpread, Delay: 50 * time.Microsecond, Jitter: 50 * time.Microsecond,
		Configure: func(i int, cfg *node.Config) {
			r.gauges.configure(i, cfg)
			manualPlacement(i, cfg)
			open := cfg.Transport
			cfg.Transport = func(p node.TransportParams) (node.PeerTransport, error) {
				inner, err := open(p)
				return methodCounter{inner, r}, err
			}
			cfg.Labels = map[string]string{"name": fmt.Sprint(i)}
		},
	})
	time.Sleep(5 * time.Second)
	return r
}

// txnShape is a Txn that has one new key in each of its ranges. It compares all of them, and puts the first ones.
type txnShape struct{ ranges, written, valueBytes int }

func (s txnShape) request(rng *rand.Rand) *pb.TxnRequest {
	req := &pb.TxnRequest{}
	for i, k := range rng.Perm(Keys)[:s.ranges] {
		key := fmt.Sprint(Key(k), "/", rng.Uint64())
		req.Compare = append(req.Compare, &pb.Compare{Key: []byte(key), Target: pb.Compare_MOD})
		if i < s.written {
			req.Success = append(req.Success, opPut(key, strings.Repeat("v", s.valueBytes)))
		}
	}
	return req
}

// cost runs n transactions through all nodes, and returns the increase of a metric for each.
func (r *costRig) cost(t *testing.T, metric string, shape txnShape, callers, n int) float64 {
	before := r.gauges.sum(t, metric)
	var wg sync.WaitGroup
	var sent, latency atomic.Int64
	for c := range callers {
		wg.Go(func() {
			for rng := rand.New(rand.NewPCG(uint64(time.Now().UnixNano()), uint64(c))); sent.Add(1) <= int64(n); {
				begun := time.Now()
				if resp, err := r.Node(c%r.Size()+1).KV().Txn(t.Context(), shape.request(rng)); !resp.GetSucceeded() {
					t.Errorf("%+v has not succeeded: %v", shape, err)
				}
				latency.Add(int64(time.Since(begun)))
			}
		})
	}
	wg.Wait()
	r.awaitNoRecords(t, 5*time.Second)
	cost := (r.gauges.sum(t, metric) - before) / float64(n)
	t.Logf("%+v, %d callers: %.2f of %s, mean latency %v", shape, callers, cost, metric, time.Duration(latency.Load()/int64(n)))
	return cost
}

// A Txn logs one entry at its anchor, one in each other busy range that it writes, and none where it only compares. The limits
// leave room for the first Prepare and the last Forget of each range.
func TestTxnEntries(t *testing.T) {
	longtest.Skip(t)
	bubble(t, func(t *testing.T) {
		r := newCostRig(t)
		for _, c := range []struct {
			shape   txnShape
			callers int
			limit   float64
		}{
			{txnShape{2, 1, 100}, 1, 1.3}, {txnShape{2, 2, 100}, 1, 2.4}, {txnShape{4, 2, 100}, 1, 2.4},
			{txnShape{2, 2, 100}, 16, 1.8}, {txnShape{4, 2, 100}, 16, 1.8}, {txnShape{4, 2, 100}, 200, 0.7},
		} {
			if got := r.cost(t, "pontoon_raft_proposals_total", c.shape, c.callers, 300+3*c.callers); got > c.limit {
				t.Errorf("%+v, %d callers: %.2f entries per Txn, want at most %v", c.shape, c.callers, got, c.limit)
			}
		}
	})
}

// A lone Txn on two ranges is forwarded once, calls the other range twice, and takes one exchange with its proof.
func TestTxnCalls(t *testing.T) {
	longtest.Skip(t)
	bubble(t, func(t *testing.T) {
		const n = 300
		r := newCostRig(t)
		for range 2 { // the first round finds the leaders
			for m := range r.calls {
				r.calls[m].Store(0)
			}
			r.cost(t, "pontoon_raft_proposals_total", txnShape{2, 2, 100}, 1, n)
		}
		for m, limit := range map[transport.Method]float64{
			transport.MethodForward: 1, transport.MethodRange: 2, transport.MethodExchange: 1.2, transport.MethodProve: 2.4,
			transport.MethodPlacement: 0.1, transport.MethodTxn: 0,
		} {
			got := float64(r.calls[m].Load()) / n
			if t.Logf("method %v: %.2f calls per Txn", m, got); got > limit {
				t.Errorf("method %v: want at most %v", m, limit)
			}
		}
	})
}

// A large value is written three times by each of its replicas: to the log, the lock record and the key. Without staging,
// the log and the outcome at the anchor would make that four.
func TestLargeValuesAreReplicatedOnce(t *testing.T) {
	longtest.Skip(t)
	bubble(t, func(t *testing.T) {
		shape := txnShape{20, 20, 10_000}
		written := newCostRig(t).cost(t, "pontoon_storage_wal_written_bytes_total", shape, 4, 20)
		if copies := written / float64(3*shape.written*shape.valueBytes); copies < 2 || copies > 3.4 {
			t.Errorf("each replica writes a value %.2f times, want about 3", copies)
		}
	})
}

// placedBytes returns the most that the placement leader stores while many transactions run.
func (r *costRig) placedBytes(t *testing.T) (most float64) {
	ctx, stop := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() {
		for i := 0; ctx.Err() == nil && i < 8; i++ {
			time.Sleep(5 * time.Millisecond)
			most = max(most, r.gauges.sum(t, "pontoon_txn_placement_bytes"))
		}
	})
	r.cost(t, "pontoon_raft_proposals_total", txnShape{2, 2, 100}, 30, 300)
	stop()
	wg.Wait()
	return most
}

// Values never reach a placement replica on a node that their placement rule excludes.
func TestRuleKeepsBatchesOutOfPlacementGroup(t *testing.T) {
	longtest.Skip(t)
	bubble(t, func(t *testing.T) {
		r := newCostRig(t)
		for _, excluded := range []int{99, r.Sequencer()} {
			forbid := rule.Rule{Prefix: "k", Replicas: 3, Forbid: []string{fmt.Sprint("name=", excluded)}}
			r.must(r.Node(1).Process().PutSetting(t.Context(), forbid.Setting(), forbid.Value()))
			if got := r.placedBytes(t); (got > 0) != (excluded == 99) {
				t.Errorf("the rule excludes node %d, and the placement group has %v bytes", excluded, got)
			}
		}
	})
}

// Graceful changes of leaders lose volatile locks. No client notices, and no revision is skipped.
func TestTxnsThroughLeaderTransfers(t *testing.T) {
	longtest.Skip(t)
	bubble(t, func(t *testing.T) {
		r := newCostRig(t)
		for _, callers := range []int{5, 30} {
			for round := 1; !r.transferUnderTxns(t, callers); round++ {
				if round == 100 { // with many callers, few rounds hit an attempt
					t.Fatalf("%d callers: no attempt has lost its locks", callers)
				}
			}
		}
	})
}

// transferUnderTxns moves the leader of each range, and reports whether that has aborted an attempt.
func (r *costRig) transferUnderTxns(t *testing.T, callers int) bool {
	const n = 400
	before := mustPut(t, r.Cluster, 1, "first", "")
	var wg sync.WaitGroup
	for k := range Keys {
		wg.Go(func() {
			id, nodes := RangeID(k), r.holders(1, Key(k))
			time.Sleep(time.Duration(3*k) * time.Millisecond)
			r.Transfer(id, nodes[(slices.Index(nodes, r.Leader(id))+1)%len(nodes)])
		})
	}
	aborted := r.cost(t, "pontoon_txn_overtaken_total", txnShape{4, 2, 100}, callers, n)
	if wg.Wait(); mustPut(t, r.Cluster, 1, "last", "") != before+n+1 {
		t.Errorf("%d callers: revisions were skipped, or a Txn was applied twice", callers)
	}
	return aborted > 0
}
