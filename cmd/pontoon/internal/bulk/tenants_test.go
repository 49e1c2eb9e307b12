package bulk

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy/binding"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
)

// reservedKV rejects transactions until a reservation has expired.
type reservedKV struct {
	pb.KVClient
	expiry time.Time
}

func (kv reservedKV) Txn(context.Context, *pb.TxnRequest, ...grpc.CallOption) (*pb.TxnResponse, error) {
	if time.Now().Before(kv.expiry) {
		return nil, binding.ErrReserved
	}
	return &pb.TxnResponse{Succeeded: true}, nil
}

// TestReservationIsAwaited: the interrupted creation of a tenant only delays a command.
func TestReservationIsAwaited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const reservedFor = 45 * time.Second // the TTL, and a failover of the placement leader
		reserved := func() *BoundKV {
			return &BoundKV{KVClient: reservedKV{expiry: time.Now().Add(reservedFor)}, Other: binding.Nobody}
		}
		w := &writer{kv: reserved(), results: make(chan outcome, 1)}
		if err := w.writeGuarded(t.Context(), []change{{key: []byte("k"), guard: 1}}); err != nil {
			t.Errorf("a write: %v", err)
		}
		if err := reserved().Probe(t.Context(), []byte("k")); err != nil {
			t.Errorf("a probe: %v", err)
		}
	})
}
