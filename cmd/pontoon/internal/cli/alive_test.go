package cli

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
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

// stalledHasher gives up on every hash.
type stalledHasher struct {
	pb.UnimplementedMaintenanceServer
	calls atomic.Int32
}

func (s *stalledHasher) HashKV(context.Context, *pb.HashKVRequest) (*pb.HashKVResponse, error) {
	s.calls.Add(1)
	return nil, status.Error(codes.DeadlineExceeded, "no progress")
}

func TestWhileAliveEndsWithTheServer(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server, hasher := grpc.NewServer(), &stalledHasher{}
	pb.RegisterMaintenanceServer(server, hasher)
	go func() { _ = server.Serve(listener) }()
	defer server.Stop()
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{listener.Addr().String()}, Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	_, err = pb.NewMaintenanceClient(PatientConn{client.ActiveConnection(), time.Minute}).HashKV(t.Context(), &pb.HashKVRequest{}, WhileAlive{})
	if status.Convert(err).Message() != "no progress" || hasher.calls.Load() != 1 {
		t.Errorf("%v after %d calls", err, hasher.calls.Load())
	}
}
