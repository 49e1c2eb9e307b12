package cli

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
)

// busyServer takes an hour for a hash, and responds to other calls until it freezes.
type busyServer struct {
	grpc.ClientConnInterface
	freezes time.Time
}

func (s busyServer) Invoke(ctx context.Context, method string, _, _ any, _ ...grpc.CallOption) error {
	if method == pb.Maintenance_HashKV_FullMethodName {
		clock.Sleep(ctx, time.Hour)
	}
	if time.Now().After(s.freezes) {
		<-ctx.Done()
	}
	return status.FromContextError(ctx.Err()).Err()
}

func TestWhileAlive(t *testing.T) {
	const timeout = 10 * time.Second
	for name, tc := range map[string]struct {
		opts          []grpc.CallOption
		freezes, ends time.Duration
	}{
		"without the option": {nil, 2 * time.Hour, timeout},
		"responsive":         {[]grpc.CallOption{WhileAlive{}}, 2 * time.Hour, time.Hour},
		"frozen":             {[]grpc.CallOption{WhileAlive{}}, time.Minute, time.Minute + timeout + timeout/4},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			conn := PatientConn{busyServer{freezes: began.Add(tc.freezes)}, timeout}
			_, err := pb.NewMaintenanceClient(conn).HashKV(t.Context(), &pb.HashKVRequest{}, tc.opts...)
			if took := time.Since(began); took != tc.ends || (err == nil) != (tc.ends == time.Hour) || err != nil && Plain(err) != noAnswer {
				t.Errorf("%s: %v after %v", name, err, took)
			}
		})
	}
}
