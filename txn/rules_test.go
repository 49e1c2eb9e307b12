package txn

import (
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
)

// An anchor that does not know an attempt whose locks it has logged may have forgotten its commit. So the client gets
// the error that the outcome is unknown, and the transaction is not repeated.
func TestUnknownIsNotAborted(t *testing.T) {
	for _, late := range []bool{false, true} { // late: the anchor answers Aborted, long after
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(1, faults{}, 1, "m")
			w.forgetCommit, w.abortForgotten = true, late
			w.nodes[1].svc.cfg.Timeout = time.Minute
			txn := putBoth("1")
			logged := &pb.DeleteRangeRequest{Key: []byte("c"), RangeEnd: []byte("d")} // the anchor's locks are otherwise volatile
			txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: logged}})
			_, err := w.nodes[1].svc.Execute(t.Context(), txn, eval.TxnSpans(txn))
			if _, ok := errors.AsType[*ids.AmbiguousError](err); !ok {
				t.Errorf("error %v", err)
			}
			if err := w.nodes[1].svc.Close(); err != nil {
				t.Error(err)
			}
			if len(w.history) != 2 {
				t.Errorf("there are %d events of one transaction that put two keys", len(w.history))
			}
		})
	}
}

// putBoth puts a key in each of two ranges that meet at m.
func putBoth(value string) *pb.TxnRequest {
	put := func(key string) *pb.RequestOp {
		return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(key), Value: []byte(value)}}}
	}
	return &pb.TxnRequest{Success: []*pb.RequestOp{put("b"), put("q")}}
}

// Two transactions lock each other's keys in opposite order. The younger yields, so both continue at once.
// Otherwise both would wait for the ranges' timeout.
func TestWound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(1, faults{}, 2, "m")
		stop := make(chan struct{})
		go func() {
			for n := 1; ; n++ {
				select {
				case <-stop:
					return
				case <-time.After(10 * time.Millisecond):
					w.tick(n)
				}
			}
		}()
		// Each transaction has locked its first range before it reaches the other's, because messages to the
		// second range are slow.
		w.slowTo = map[string]time.Duration{"1:b": 0, "1:q": 20 * time.Millisecond, "2:b": 20 * time.Millisecond, "2:q": 0}
		var both sync.WaitGroup
		begun := time.Now()
		for i := range 2 {
			both.Go(func() {
				txn := putBoth(fmt.Sprint(i))
				if _, err := w.nodes[ids.NodeID(i+1)].svc.Execute(t.Context(), txn, eval.TxnSpans(txn)); err != nil {
					t.Errorf("transaction %d: %v", i+1, err)
				}
			})
		}
		both.Wait()
		took := time.Since(begun)
		if took > time.Second {
			t.Errorf("it took %v", took)
		}
		time.Sleep(5 * time.Second)
		close(stop)
		for _, n := range w.nodes {
			if err := n.svc.Close(); err != nil {
				t.Error(err)
			}
		}
		if len(w.wrong)+len(w.leftovers()) > 0 {
			t.Error(w.wrong, w.leftovers())
		}
	})
}

// TestLargePart: the range only locks the keys, and the coordinator reads them itself.
func TestLargePart(t *testing.T) {
	loaded(t, time.Millisecond, func(t *testing.T, w *world) {
		w.mu.Lock()
		w.faults.large = 1
		w.mu.Unlock()
		txn := putKeys("v", "a", "z")
		txn.Compare = []*pb.Compare{{Key: []byte("a"), RangeEnd: []byte("zz"), Target: pb.Compare_VERSION}}
		if resp, err := execute(t.Context(), w, 1, txn); err != nil || !resp.Succeeded {
			t.Errorf("got %v, %v; want the transaction to succeed", resp, err)
		}
	})
}
