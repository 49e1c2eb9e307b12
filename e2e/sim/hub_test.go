package sim

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/history"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// TestContendedTxnCounts: transactions from all nodes that share a key, but not their anchors, meet in a few batches,
// also if they name a lease or read a span.
func TestContendedTxnCounts(t *testing.T) {
	longtest.Skip(t)
	bubble(t, func(t *testing.T) {
		l := newStepLoad(t)
		for i := 1; i <= l.Size(); i++ {
			l.must(errorOf(l.Node(i).Lease().LeaseGrant(t.Context(), &pb.LeaseGrantRequest{ID: int64(l.Node(i).id), TTL: 600})))
		}
		request := func(ctx context.Context, n *Node, key func() string) error {
			leased := opPut(key(), "v")
			leased.GetRequestPut().Lease = int64(n.id)
			list := opGet(history.Span{Key: bystander})
			list.GetRequestRange().RangeEnd = []byte(bystander + "/")
			return errorOf(n.KV().Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{leased, opPut(bystander, "v"), list}}))
		}
		l.measure(t, request) // the nodes notice the contention, and find the hub
		counts := l.measure(t, request)
		t.Log(counts)
		for name, limit := range map[string]float64{"PREPARE calls": 0.03, "PREPARE": 0.1, "YIELD": 0.01, "entries": 0.2} {
			if counts[name] > limit {
				t.Errorf("%s per request is %.3f, want at most %v", name, counts[name], limit)
			}
		}
	})
}

// TestLeasesInOneBatch: a key moves from lease to lease within one batch, and a missing lease fails only its member.
func TestLeasesInOneBatch(t *testing.T) {
	bubble(t, func(t *testing.T) {
		const leases, missing = 4, 2
		f := newForwarding(t)
		n := f.Node(f.leader)
		for _, id := range []int64{1, 3, 4} {
			f.must(errorOf(n.Lease().LeaseGrant(t.Context(), &pb.LeaseGrantRequest{ID: id, TTL: 60})))
		}
		own := func(id int64) string { return fmt.Sprint(bystander, "/", id) }
		held := make(chan struct{})
		f.trap.set("committed", func(int) { <-held })
		var wg sync.WaitGroup
		var ended [leases + 1]time.Time
		for id := range int64(leases + 1) {
			r := &pb.TxnRequest{Success: []*pb.RequestOp{opPut(anchorKey, "v"), opPut(bystander, "v"), opPut(own(id), "v")}}
			for _, op := range r.Success {
				op.GetRequestPut().Lease = id
			}
			wg.Go(func() {
				if _, err := n.KV().Txn(t.Context(), r); (err != nil) != (id == missing) {
					t.Errorf("lease %d: error %v", id, err)
				}
				ended[id] = time.Now()
			})
			time.Sleep(20 * time.Millisecond)
		}
		close(held)
		wg.Wait()
		if !ended[1].Equal(ended[leases]) {
			t.Error("the transactions did not share a batch")
		}
		for _, step := range []struct {
			revoke int64
			left   []string
		}{
			{1, []string{anchorKey, bystander, own(0), own(3), own(4)}}, {4, []string{own(0), own(3)}}, {3, []string{own(0)}},
		} {
			f.must(errorOf(n.Lease().LeaseRevoke(t.Context(), &pb.LeaseRevokeRequest{ID: step.revoke})))
			resp, err := n.KV().Range(t.Context(), &pb.RangeRequest{Key: []byte(anchorKey), RangeEnd: []byte(Key(Keys))})
			f.must(err)
			var left []string
			for _, kv := range resp.Kvs {
				left = append(left, string(kv.Key))
			}
			if !slices.Equal(left, step.left) {
				t.Errorf("after revoking lease %d, the keys are %q, want %q", step.revoke, left, step.left)
			}
		}
	})
}
