package api

import (
	"context"
	"io"
	"sync"
	"testing"
	"time"

	pacing "github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/lease"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

var errOnlyRenews = status.Error(codes.Internal, "the fake only renews leases")

// fakeLeases are leases that live, except for the first, whose revocation does not end.
type fakeLeases struct{ lease.Records }

func (fakeLeases) Owner([]byte) ids.RangeID { return 1 }

func (fakeLeases) Pace() *pacing.Meter { return new(pacing.Meter) }

func (fakeLeases) Forward(context.Context, []byte, pontoonpb.RangeCall_Kind, proto.Message, proto.Message) (bool, error) {
	return false, nil
}

func (fakeLeases) Step(_ context.Context, _ []byte, _ pontoonpb.RangeCall_Kind, req, reply proto.Message, _ bool) error {
	renew, ok := req.(*pontoonpb.RenewLeasesRequest)
	if !ok {
		return errOnlyRenews
	}
	for _, id := range renew.Ids {
		l := &pontoonpb.RenewedLease{State: pontoonpb.LeaseState_LEASE_ALIVE, Ttl: 5}
		if id == 1 {
			l = &pontoonpb.RenewedLease{State: pontoonpb.LeaseState_LEASE_REVOKING}
		}
		r := reply.(*pontoonpb.RenewLeasesReply)
		r.Leases = append(r.Leases, l)
	}
	return nil
}

func (fakeLeases) Revoke(context.Context, int64, uint64, []ids.Span) (ids.Revision, int64, error) {
	return 0, 0, nil
}

// keeper is a client that keeps leases alive.
type keeper struct {
	grpc.ServerStream
	ctx  context.Context
	asks chan int64
	mu   sync.Mutex
	told map[int64]time.Time // guarded by mu
}

func (k *keeper) Context() context.Context { return k.ctx }

func (k *keeper) Recv() (*pb.LeaseKeepAliveRequest, error) {
	select {
	case id, ok := <-k.asks:
		if !ok {
			return nil, io.EOF
		}
		return &pb.LeaseKeepAliveRequest{ID: id}, nil
	case <-k.ctx.Done():
		return nil, k.ctx.Err()
	}
}

func (k *keeper) Send(r *pb.LeaseKeepAliveResponse) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.told[r.ID] = time.Now()
	return nil
}

// While the revocation of one lease takes long, its client still gets answers about the others. Otherwise it
// would consider them lost.
func TestKeepAliveBesideRevocation(t *testing.T) {
	bubble(t, 1, nil, func(c *fakeCluster) {
		svc := c.nodes[1].open(t, Config{})
		ctx, cancel := context.WithCancel(context.Background())
		k := &keeper{ctx: ctx, asks: make(chan int64), told: map[int64]time.Time{2: time.Now()}}
		ended := make(chan error, 1)
		go func() {
			err := svc.Lease().LeaseKeepAlive(k)
			cancel() // as gRPC does
			ended <- err
		}()
		for range 10 {
			k.asks <- 1
			k.asks <- 2
			time.Sleep(500 * time.Millisecond)
			k.mu.Lock()
			took := time.Since(k.told[2])
			k.mu.Unlock()
			if took > time.Second {
				t.Fatalf("nothing was heard of a living lease for %v", took)
			}
		}
		close(k.asks)
		if err := <-ended; err == nil || len(k.told) != 1 {
			t.Errorf("%v; %v", k.told, err)
		}
	})
}
