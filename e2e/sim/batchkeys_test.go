package sim

import (
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/history"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// TestBatchAdjacentKeys: a transaction reads a key and writes its immediate successor. That must not hide the key
// from the transaction queued behind it, which would then create it again.
func TestBatchAdjacentKeys(t *testing.T) {
	bubble(t, func(t *testing.T) {
		f := newForwarding(t)
		mustPut(t, f.Cluster, 1, bystander, "kept")
		var wg sync.WaitGroup
		queue := func(r *pb.TxnRequest, succeeds bool) {
			wg.Go(func() {
				resp, err := f.Node(1).KV().Txn(t.Context(), r)
				if err != nil || resp.Succeeded != succeeds {
					t.Errorf("%v: got %v, error %v", r, resp, err)
				}
			})
			time.Sleep(20 * time.Millisecond)
		}
		held := make(chan struct{})
		f.trap.set("committed", func(int) { <-held })
		hot := opPut(anchorKey, "v")
		queue(&pb.TxnRequest{Success: []*pb.RequestOp{hot, opPut(bystander+"/first", "v")}}, true)
		count := opGet(history.Span{Key: bystander})
		count.GetRequestRange().CountOnly = true // needs no value, like the put
		queue(&pb.TxnRequest{Success: []*pb.RequestOp{hot, count, opPut(bystander+"\x00", "v")}}, true)
		queue(&pb.TxnRequest{
			Compare: []*pb.Compare{modIs(bystander, 0)}, Success: []*pb.RequestOp{hot, opPut(bystander, "lost")},
		}, false)
		close(held)
		wg.Wait()
	})
}
