package grpcserver_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/api/grpcserver"
	"github.com/pontoon-kv/pontoon/api/intake"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/net/http2"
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

// TestPushBackFreesItsLane: a lane releases only a few calls at a time, and a delayed rejection must not count as one.
func TestPushBackFreesItsLane(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const unread, rejected = 16, 20
		cfg := config()
		cfg.UnsentBytes = mib
		cfg.Unary = func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
			if string(req.(*pb.RangeRequest).Key) == "bytes:0" {
				return nil, intake.FullError{}
			}
			return handler(ctx, req)
		}
		c := serveNetwork(t, grpcserver.New(cfg)).raw(link{}, http2.Setting{ID: http2.SettingInitialWindowSize, Val: 100})
		last := uint32(0)
		for i, key := range slices.Concat(
			slices.Repeat([]string{"bytes:200000"}, unread), slices.Repeat([]string{"bytes:0"}, rejected), []string{"bytes:10"},
		) {
			last = uint32(2*i + 1)
			c.call(last, key)
			synctest.Wait()
		}
		begun := time.Now()
		for i := range uint32(unread) {
			c.ok(c.fr.WriteRSTStream(2*i+1, http2.ErrCodeCancel))
		}
		if a, err := c.read(last); err != nil || a.get("grpc-status") != "0" || time.Since(begun) > 0 {
			t.Errorf("the call behind the rejected ones took %v: %+v, %v", time.Since(begun), a, err)
		}
		time.Sleep(2 * time.Second) // until they have ended
	})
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
