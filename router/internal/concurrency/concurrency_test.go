package concurrency

import (
	"context"
	"testing"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/router/guard"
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
	if err := s.observe(&pontoonpb.LeaderRequest{Name: []byte("e")}, observerStream{}); err == nil {
		t.Error("it ended without an error")
	}
}
