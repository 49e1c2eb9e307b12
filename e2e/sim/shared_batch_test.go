package sim

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// carve splits off the keys from start on, and moves them to some nodes, of which the first one leads.
func (r *leaseRig) carve(start string, nodes ...int) {
	if start != "" {
		r.Eventually(10*time.Second, "the split", func() error { return r.Split(1, start) })
	}
	r.place(ids.UserKey([]byte(start)), nodes...)
	leadKeyOn(r.Cluster, start, nodes[0])
}

// keepPuttingPairs has clients of a node put two keys in one transaction. acked is called for one of them at a time.
func keepPuttingPairs(n *Node, clients int, a, b string, acked func(revision int64, took time.Duration)) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	var mu sync.Mutex
	for range clients {
		wg.Go(func() {
			for ctx.Err() == nil {
				began := time.Now()
				resp, err := n.KV().Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{opPut(a, "v"), opPut(b, "v")}})
				if err != nil {
					time.Sleep(50 * time.Millisecond)
				} else if acked != nil {
					mu.Lock()
					acked(resp.Header.Revision, time.Since(began))
					mu.Unlock()
				}
			}
		})
	}
	return func() { cancel(); wg.Wait() }
}

// TestTxnSurvivesLossOfOtherRanges: x and y have all their replicas on nodes 1 to 3. Nodes 5 to 7, which have a and b,
// are destroyed right after a transaction on x and y is acknowledged. Both keys stay available and keep that write, also
// if transactions on other keys link the four ranges.
func TestTxnSurvivesLossOfOtherRanges(t *testing.T) {
	t.Run("disjoint", func(t *testing.T) { loseOtherRanges(t, 0) })
	t.Run("linked", func(t *testing.T) { loseOtherRanges(t, 1) })
}

func loseOtherRanges(t *testing.T, linkingClients int) {
	withLeaseRig(t, func(t *testing.T, r *leaseRig) {
		hub := r.Sequencer() // it would prefer a range that it leads as the anchor
		x, y := hub%3+1, (hub+1)%3+1
		r.carve("y", y, x, 6-x-y)
		r.carve("x", x, y, 6-x-y)
		r.carve("b", 6, 5, 7) // with one leader, the transactions on a and b would not meet the others at the hub
		r.carve("", 7, 5, 6)
		for i := 5; i <= 7; i++ {
			r.SlowLink(i, y, 20*time.Millisecond, 0)
		}
		var last int64
		due, acked := time.Now().Add(300*time.Millisecond), make(chan struct{}, 1)
		stopOthers := keepPuttingPairs(r.Node(4), 70, "a", "b", nil)
		stopLinking := keepPuttingPairs(r.Node(4), linkingClients, "b/link", "x/link", nil)
		stop := keepPuttingPairs(r.Node(1), 4, "x", "y", func(revision int64, _ time.Duration) {
			if last = max(last, revision); time.Now().After(due) && len(acked) == 0 {
				acked <- struct{}{}
			}
		})
		<-acked
		time.Sleep(time.Duration(r.opt.Seed%5) * time.Millisecond) // the next attempt is at any of its steps
		r.Partition([]int{5, 6, 7})
		stop()
		stopLinking()
		stopOthers()
		r.lose(5, 6, 7)
		expectKept := func() {
			for _, key := range []string{"x", "y"} {
				r.Eventually(10*time.Second, key+" is served", func() error {
					resp, err := r.Node(4).KV().Range(r.ctx, &pb.RangeRequest{Key: []byte(key)})
					if got := firstKV(resp).GetModRevision(); err == nil && got < last {
						t.Errorf("%s is at revision %d, and has lost the acknowledged revision %d", key, got, last)
					}
					return err
				})
			}
		}
		time.Sleep(noticed)
		expectKept()
		r.must(errorOf(r.recoverWith(r.ctx, 1, &pontoonpb.RecoveryRequest{RecreateEmpty: true})))
		expectKept()
		r.must(stamp(r.ctx, r.Cluster, "x", "y"))
	})
}

// TestTxnIgnoresDistantRange: the clients, the sequencer and the ranges of x and y are on nodes 1 to 3. Node 7 is 40 ms
// away, and becomes the leader of the first range. That is unused at first, and then busy.
func TestTxnIgnoresDistantRange(t *testing.T) {
	withLeaseRig(t, func(t *testing.T, r *leaseRig) {
		r.carve("y", 3, 1, 2)
		r.carve("x", 2, 1, 3)
		r.carve("b", 6, 5, 7)
		r.carve("", 5, 6, 7)
		r.SlowNetwork(7, 40*time.Millisecond)
		median := func() time.Duration {
			var all []time.Duration
			stop := keepPuttingPairs(r.Node(1), 2, "x", "y", func(_ int64, took time.Duration) { all = append(all, took) })
			time.Sleep(time.Second)
			stop()
			slices.Sort(all)
			return all[len(all)/2]
		}
		near := median()
		leadKeyOn(r.Cluster, "", 7)
		for _, others := range []struct {
			clients int
			second  string
		}{{0, "b"}, {150, "b"}, {150, "x/other"}} {
			stop := keepPuttingPairs(r.Node(1), others.clients, "a", others.second, nil)
			time.Sleep(2 * time.Second)
			if far := median(); far > 2*near {
				t.Errorf("beside %d clients of a and %s, the median latency rose from %v to %v", others.clients, others.second, near, far)
			}
			stop()
		}
	})
}
