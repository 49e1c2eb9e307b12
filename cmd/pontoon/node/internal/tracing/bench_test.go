package tracing

import (
	"context"
	"fmt"
	"syscall"
	"testing"
	"time"

	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
)

// BenchmarkCall is a call of a server that traces some calls of a million, or does not trace (-1).
// "cpu-ns/op" is the CPU time of client and server together.
func BenchmarkCall(b *testing.B) {
	for _, rate := range []int{-1, 0, 1000, Million} {
		b.Run(fmt.Sprint("rate=", rate), func(b *testing.B) {
			var opts []grpc.ServerOption
			if rate >= 0 {
				c := grpc.NewServer()
				tracer, err := New(b.Context(), Config{
					Address: serve(b, c), Service: "etcd", PerMillion: rate, Logger: zap.NewNop(),
				})
				if err != nil {
					b.Fatal(err)
				}
				defer tracer.Close()
				opts = []grpc.ServerOption{grpc.UnaryInterceptor(tracer.Unary)}
			}
			s := grpc.NewServer(opts...)
			healthpb.RegisterHealthServer(s, health.NewServer())
			conn, err := grpc.NewClient(serve(b, s), grpc.WithTransportCredentials(insecure.NewCredentials()))
			if err != nil {
				b.Fatal(err)
			}
			defer conn.Close()
			b.ReportAllocs()
			begun := cpuTime(b)
			for b.Loop() {
				_, err := healthpb.NewHealthClient(conn).Check(b.Context(), &healthpb.HealthCheckRequest{})
				if err != nil {
					b.Fatal(err)
				}
			}
			b.ReportMetric(float64(cpuTime(b)-begun)/float64(b.N), "cpu-ns/op")
		})
	}
}

func cpuTime(b *testing.B) time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		b.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// BenchmarkNotTraced is what a call pays that is not traced while others are.
func BenchmarkNotTraced(b *testing.B) {
	t := &Tracer{}
	ctx := metadata.NewIncomingContext(b.Context(), metadata.Pairs(
		":authority", "n1", "content-type", "application/grpc", "user-agent", "grpc-go", "hasleader", "true",
	))
	info := &grpc.UnaryServerInfo{FullMethod: "/etcdserverpb.KV/Put"}
	handle := func(context.Context, any) (any, error) { return nil, nil }
	b.ReportAllocs()
	for b.Loop() {
		_, _ = t.Unary(ctx, nil, info, handle)
		_ = t.Header(ctx)
	}
}
