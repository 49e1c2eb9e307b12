package concurrency

import (
	"context"
	"testing"

	"github.com/pontoon-kv/pontoon/api/guard"
	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

// failingKV has no leader. lostLease has no leases.
type (
	failingKV struct{ clientv3.KV }
	lostLease struct{ clientv3.Lease }
)

func (failingKV) Get(context.Context, string, ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	return nil, rpctypes.ErrTimeoutDueToLeaderFail
}

func (lostLease) KeepAlive(context.Context, clientv3.LeaseID) (<-chan *clientv3.LeaseKeepAliveResponse, error) {
	gone := make(chan *clientv3.LeaseKeepAliveResponse)
	close(gone)
	return gone, nil
}

func (lostLease) Close() error { return nil }

// noUsers is a store without users and roles.
type noUsers struct{ guard.Store }

func (noUsers) Copy() *auth.Copy { return nil }

type observerStream struct{ grpc.ServerStream }

func (observerStream) Context() context.Context { return context.Background() }

// If the server cannot continue, an observer of an election gets an error, not a normal end.
func TestObserveEndsWithAnError(t *testing.T) {
	c := clientv3.NewCtxClient(context.Background())
	c.KV, c.Lease = failingKV{}, lostLease{}
	s := &Services{c: c, guard: guard.New(guard.Config{Store: noUsers{}}), shutdown: context.Background()}
	if err := s.observe(t.Context(), &pontoonpb.LeaderRequest{Name: []byte("e")}, observerStream{}); err == nil {
		t.Error("it ended without an error")
	}
}

// contendedLock is a store in which another client holds the lock. The caller gives up just after its own key has
// been created.
type contendedLock struct {
	pb.KVClient
	giveUp func()
	keys   int // of the caller
}

func (l *contendedLock) Txn(ctx context.Context, _ *pb.TxnRequest, _ ...grpc.CallOption) (*pb.TxnResponse, error) {
	l.keys++
	l.giveUp()
	owner := &pb.RangeResponse{Kvs: []*mvccpb.KeyValue{{CreateRevision: 2}}}
	return &pb.TxnResponse{Header: &pb.ResponseHeader{Revision: 3}, Succeeded: true, Responses: []*pb.ResponseOp{
		{}, {Response: &pb.ResponseOp_ResponseRange{ResponseRange: owner}},
	}}, ctx.Err()
}

func (l *contendedLock) Range(ctx context.Context, _ *pb.RangeRequest, _ ...grpc.CallOption) (*pb.RangeResponse, error) {
	return nil, ctx.Err()
}

func (l *contendedLock) DeleteRange(context.Context, *pb.DeleteRangeRequest, ...grpc.CallOption) (*pb.DeleteRangeResponse, error) {
	l.keys--
	return &pb.DeleteRangeResponse{}, nil
}

func TestCanceledLockLeavesNoKey(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	store, c := &contendedLock{giveUp: cancel}, clientv3.NewCtxClient(t.Context())
	c.KV = clientv3.NewKVFromKVClient(store, c)
	s := &Services{c: c, guard: guard.New(guard.Config{Store: noUsers{}}), shutdown: t.Context()}
	r, end := s.begin(ctx)
	defer end()
	if _, err := r.lock(&pontoonpb.LockRequest{Name: []byte("l"), Lease: 1}); err == nil || store.keys != 0 {
		t.Errorf("Lock returned %v and left %d keys", err, store.keys)
	}
}
