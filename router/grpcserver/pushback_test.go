package grpcserver_test

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/router/grpcserver"
	"github.com/pontoon-kv/pontoon/router/internal/intake"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
)

// dialFull connects to a server that has no room for puts.
func dialFull(t *testing.T, cfg grpcserver.Config) *grpc.ClientConn {
	cfg.Unary = func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
		if _, ok := req.(*pb.PutRequest); ok {
			return nil, intake.FullError{}
		}
		return handler(ctx, req)
	}
	return serveNetwork(t, grpcserver.New(cfg)).dial(link{})
}

// rejectedPut returns how long the rejection took.
func rejectedPut(t *testing.T, c *grpc.ClientConn, timeout time.Duration) time.Duration {
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	begun := time.Now()
	if _, err := pb.NewKVClient(c).Put(ctx, &pb.PutRequest{}); !errors.Is(err, rpctypes.ErrGRPCRequestTooManyRequests) {
		t.Errorf("got %v, want etcd's error", err)
	}
	return time.Since(begun)
}

func TestPushBackEndsBeforeDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		if took := rejectedPut(t, dialFull(t, config()), time.Second/2); took != time.Second/4 {
			t.Errorf("the rejection took %v", took)
		}
	})
}

// TestPushBackDelaysNothingElse: each caller is rejected once a second, within the limits on streams and memory. A new
// stream, as for keep-alives, and other calls on the same connection do not wait.
func TestPushBackDelaysNothingElse(t *testing.T) {
	const callers = 50
	for _, tc := range []struct {
		streams     uint32
		unsentBytes int
		delayed     int64
	}{{0, 0, callers}, {20, 0, 10}, {0, 32 << 10, 3}} {
		synctest.Test(t, func(t *testing.T) {
			cfg := config()
			cfg.MaxConcurrentStreams, cfg.UnsentBytes = tc.streams, tc.unsentBytes
			c := dialFull(t, cfg)
			for round := range 2 {
				var wg sync.WaitGroup
				var delayed atomic.Int64
				for range callers {
					wg.Go(func() { delayed.Add(int64(rejectedPut(t, c, time.Minute) / time.Second)) })
					synctest.Wait()
				}
				begun := time.Now()
				if err := watchAndGet(t.Context(), c); err != nil || time.Since(begun) > 0 {
					t.Errorf("%+v: other calls took %v: %v", tc, time.Since(begun), err)
				}
				if wg.Wait(); delayed.Load() != tc.delayed {
					t.Errorf("%+v: %d rejections were delayed in round %d", tc, delayed.Load(), round)
				}
				synctest.Wait()
			}
		})
	}
}

func watchAndGet(ctx context.Context, c *grpc.ClientConn) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	ss, err := pb.NewWatchClient(c).Watch(ctx)
	if err != nil {
		return err
	}
	_ = ss.Send(&pb.WatchRequest{}) // Recv reports the error
	if _, err = ss.Recv(); err == nil {
		_, err = pb.NewKVClient(c).Range(ctx, &pb.RangeRequest{})
	}
	return err
}
