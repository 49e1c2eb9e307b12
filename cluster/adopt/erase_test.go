package adopt

import (
	"context"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

type txnServer struct {
	pb.KVServer
	store *fake
}

func (s txnServer) Txn(_ context.Context, r *pb.TxnRequest) (*pb.TxnResponse, error) {
	return s.store.txn(r)
}

// A tenant's deletion must not report a record as removed that another command has rewritten meanwhile.
func TestEraseChangedRecord(t *testing.T) {
	for _, opsMax := range []int{3, 128} {
		f := newFake(1)
		f.opsMax = opsMax
		f.put(tenantsPrefix+"a", "", 0)
		f.put(RecordPrefix+"a", "", 0)
		kv, revision := txnServer{store: f}, f.header().Revision
		if err := Erase(t.Context(), kv, "a", revision-1); status.Code(err) != codes.FailedPrecondition || len(f.live) != 2 {
			t.Errorf("limit %d: erasing a changed record returns %v, and leaves %v", opsMax, err, f.live)
		}
		for range 2 { // a concurrent deletion finds the record gone
			if err := Erase(t.Context(), kv, "a", revision); err != nil || len(f.live) != 0 {
				t.Errorf("limit %d: erasing returns %v, and leaves %v", opsMax, err, f.live)
			}
		}
	}
}
