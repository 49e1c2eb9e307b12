package txn

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// pastReads returns a Txn with a put and n reads at a revision.
func pastReads(n int, revision int64) *pb.TxnRequest {
	txn := putKeys("v", "a", "q")
	for range n {
		r := &pb.RangeRequest{Key: []byte("b"), RangeEnd: []byte("c"), Revision: revision}
		txn.Failure = append(txn.Failure, &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: r}})
	}
	return txn
}

// TestPastReadsNeedMemory: reads at a past revision count against the limit, even in the branch that is not
// taken. A transaction that exceeds it fails at once and without effect.
func TestPastReadsNeedMemory(t *testing.T) {
	loaded(t, time.Millisecond, func(t *testing.T, w *world) {
		memory := budget.New(4 << 20)
		w.configure = func(cfg *Config) { cfg.Memory = memory }
		w.boot(3, 1)
		put, err := execute(t.Context(), w, 3, putKeys(strings.Repeat("x", 200<<10), "b", "r"))
		if err != nil {
			t.Fatal(err)
		}
		if _, err := execute(t.Context(), w, 3, pastReads(2, put.Header.Revision)); err != nil {
			t.Errorf("within the limit: %v", err)
		}
		begun := time.Now()
		_, err = execute(t.Context(), w, 3, pastReads(20, put.Header.Revision))
		if took := time.Since(begun); status.Code(err) != codes.ResourceExhausted || took > time.Second {
			t.Errorf("beyond the limit: %v after %v", err, took)
		}
		if all, _ := memory.Usage(); all[budget.Writes].Granted != 0 {
			t.Errorf("%d bytes are still counted", all[budget.Writes].Granted)
		}
	})
}

// sizedReads is a Net whose reads have one value of some size. It serves only bounded reads.
type sizedReads struct {
	Net
	size  int
	asked func(most int)
}

func (s sizedReads) ReadSome(ctx context.Context, r *pb.RangeRequest, most int) (*pb.RangeResponse, int, error) {
	return s.ReadWithin(ctx, r, most)
}

func (s sizedReads) ReadWithin(_ context.Context, _ *pb.RangeRequest, most int) (*pb.RangeResponse, int, error) {
	if s.asked(most); most < s.size {
		return nil, most + 1, nil
	}
	return &pb.RangeResponse{Kvs: []*mvccpb.KeyValue{{Value: make([]byte, s.size)}}}, s.size, nil
}

// TestPastReadsReserveFirst: a large read has its memory before it starts.
func TestPastReadsReserveFirst(t *testing.T) {
	for size, want := range map[int]codes.Code{2500 << 10: codes.OK, 50 << 20: codes.ResourceExhausted} {
		memory := &eval.Allowance{Broker: budget.New(12 << 20), Class: budget.Writes}
		net := sizedReads{size: size, asked: func(most int) {
			if most > 2*historicFirstBytes.Get() && int64(most) > memory.Grant.Bytes() {
				t.Errorf("a read of %d bytes with a grant of %d", most, memory.Grant.Bytes())
			}
		}}
		var past historic
		plan := eval.PlanOf(pastReads(1, 1))
		if err := past.read(t.Context(), net, memory, &plan, 1); status.Code(err) != want {
			t.Errorf("%d bytes: %v, want %v", size, err, want)
		}
	}
}
