package grpcserver_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/api/grpcserver"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/encoding/gzip"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

const requestMax = 2 << 20

// service does what the key of a request says.
type service struct {
	pb.UnimplementedKVServer
	pb.UnimplementedWatchServer
	pb.UnimplementedMaintenanceServer
}

func (service) Range(ctx context.Context, r *pb.RangeRequest) (*pb.RangeResponse, error) {
	name, arg, _ := strings.Cut(string(r.Key), ":")
	switch name {
	case "bytes":
		var n int
		if _, err := fmt.Sscan(arg, &n); err != nil {
			return nil, err
		}
		return &pb.RangeResponse{Kvs: []*mvccpb.KeyValue{{Value: []byte(strings.Repeat("v", n))}}}, nil
	case "status":
		var code int
		if _, err := fmt.Sscan(arg, &code); err != nil {
			return nil, err
		}
		return nil, status.Error(codes.Code(code), "100 % of „äöü“\n and \xff\x00")
	case "plain error":
		return nil, errors.New(arg)
	case "details":
		st, err := status.New(
			codes.FailedPrecondition, "see there",
		).WithDetails(&errdetails.ErrorInfo{Reason: arg})
		if err != nil {
			return nil, err
		}
		return nil, st.Err()
	case "metadata":
		md, _ := metadata.FromIncomingContext(ctx)
		out := metadata.MD{}
		for k, v := range md {
			if k != "user-agent" && k != ":authority" {
				out["got-"+k] = v
			}
		}
		if err := grpc.SetHeader(ctx, out); err != nil {
			return nil, err
		}
		if err := grpc.SetTrailer(ctx, metadata.Pairs("t", "1", "t", "2", "t-bin", "\xff\x00")); err != nil {
			return nil, err
		}
		if arg == "error" {
			return nil, status.Error(codes.NotFound, "nothing")
		}
	case "send header":
		if err := grpc.SendHeader(ctx, metadata.Pairs("early", "yes", "grpc-status", "7")); err != nil {
			return nil, err
		}
		return nil, grpc.SendHeader(ctx, nil)
	case "wait":
		<-ctx.Done()
		return nil, ctx.Err()
	case "deadline":
		end, ok := ctx.Deadline()
		return &pb.RangeResponse{More: ok && time.Until(end) > time.Minute}, nil
	case "peer":
		p, _ := peer.FromContext(ctx)
		method, _ := grpc.Method(ctx)
		return &pb.RangeResponse{
			Kvs: []*mvccpb.KeyValue{{Key: []byte(method), Value: []byte(p.Addr.Network())}},
		}, nil
	}
	return &pb.RangeResponse{Count: int64(len(r.Key))}, nil
}

// Watch answers each request, and the last one with an error.
func (service) Watch(ss pb.Watch_WatchServer) error {
	for n := int64(1); ; n++ {
		r, err := ss.Recv()
		if errors.Is(err, io.EOF) {
			ss.SetTrailer(metadata.Pairs("requests", fmt.Sprint(n-1)))
			return nil
		}
		if err != nil {
			return err
		}
		if r.GetCancelRequest() != nil {
			return status.Error(codes.Aborted, "cancelled")
		}
		if err := ss.Send(
			&pb.WatchResponse{WatchId: n, CancelReason: string(r.GetCreateRequest().GetKey())},
		); err != nil {
			return err
		}
	}
}

// Snapshot streams 3 MiB.
func (service) Snapshot(_ *pb.SnapshotRequest, ss pb.Maintenance_SnapshotServer) error {
	if err := ss.SetHeader(metadata.Pairs("size", "3")); err != nil {
		return err
	}
	for n := range uint64(96) {
		if err := ss.Send(&pb.SnapshotResponse{RemainingBytes: n, Blob: make([]byte, 32<<10)}); err != nil {
			return err
		}
	}
	return nil
}

func register(s grpc.ServiceRegistrar) {
	pb.RegisterKVServer(s, service{})
	pb.RegisterWatchServer(s, service{})
	pb.RegisterMaintenanceServer(s, service{})
}

func listen(t testing.TB) net.Listener {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	return l
}

func config() grpcserver.Config {
	return grpcserver.Config{
		Credentials: insecure.NewCredentials(), Codec: encoding.GetCodecV2("proto"),
		MaxRequestBytes: requestMax,
		StreamWindow:    1 << 20, ConnWindow: 4 << 20,
	}
}

// start starts a server of this package.
func start(t testing.TB, cfg grpcserver.Config) (addr string) {
	return serveLoopback(t, grpcserver.New(cfg))
}

func serveLoopback(t testing.TB, s *grpcserver.Server) (addr string) {
	l := listen(t)
	register(s)
	done := make(chan error, 1)
	go func() { done <- s.Serve(l) }()
	t.Cleanup(func() {
		s.Stop()
		if err := <-done; err != nil {
			t.Errorf("Serve: %v", err)
		}
	})
	return l.Addr().String()
}

// startOther starts gRPC's own server.
func startOther(t testing.TB) (addr string) {
	s, l := grpc.NewServer(grpc.MaxRecvMsgSize(requestMax)), listen(t)
	register(s)
	done := make(chan error, 1)
	go func() { done <- s.Serve(l) }()
	t.Cleanup(func() {
		s.Stop()
		<-done
	})
	return l.Addr().String()
}

func dial(t testing.TB, addr string, opts ...grpc.DialOption) *grpc.ClientConn {
	c, err := grpc.NewClient(addr, append(opts, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(1<<30)))...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// seen is all that a client sees of a call.
type seen struct {
	answers         []string
	code            codes.Code
	text            string
	details         string
	header, trailer metadata.MD
}

func (s *seen) end(err error) {
	st := status.Convert(err)
	s.code, s.text, s.details = st.Code(), st.Message(), fmt.Sprint(st.Details())
	maps.DeleteFunc(s.header, func(k string, _ []string) bool { return k == "date" })
}

func (s *seen) add(m proto.Message) {
	text := fmt.Sprint(m)
	if len(text) > 200 {
		text = fmt.Sprintf("%d bytes: %s", proto.Size(m), text[:100])
	}
	s.answers = append(s.answers, text)
}

func unary(ctx context.Context, c *grpc.ClientConn, key string, opts ...grpc.CallOption) (s seen) {
	resp, err := pb.NewKVClient(c).Range(ctx, &pb.RangeRequest{Key: []byte(key)},
		append(opts, grpc.Header(&s.header), grpc.Trailer(&s.trailer))...)
	if err == nil {
		s.add(resp)
	}
	s.end(err)
	return s
}

// exchanges are calls by which the servers are compared.
var exchanges = map[string]func(ctx context.Context, c *grpc.ClientConn) seen{
	"unknown method": func(ctx context.Context, c *grpc.ClientConn) (s seen) {
		s.end(c.Invoke(ctx, "/etcdserverpb.KV/X", &pb.RangeRequest{}, &pb.RangeResponse{}))
		return s
	},
	"unknown service": func(ctx context.Context, c *grpc.ClientConn) (s seen) {
		s.end(c.Invoke(ctx, "/x.KV/Range", &pb.RangeRequest{}, &pb.RangeResponse{}))
		return s
	},
	"no method": func(ctx context.Context, c *grpc.ClientConn) (s seen) {
		s.end(c.Invoke(ctx, "/x", &pb.RangeRequest{}, &pb.RangeResponse{}))
		return s
	},
	"nonsense": func(ctx context.Context, c *grpc.ClientConn) (s seen) {
		s.end(c.Invoke(ctx, "/etcdserverpb.KV/Range", &pb.PutRequest{
			Value: []byte("\xff"), Lease: 5,
		}, &pb.RangeResponse{}))
		return s
	},
	"compressed": func(ctx context.Context, c *grpc.ClientConn) seen {
		return unary(ctx, c, "bytes:100000", grpc.UseCompressor(gzip.Name))
	},
	"compressed error": func(ctx context.Context, c *grpc.ClientConn) seen {
		return unary(ctx, c, "status:9", grpc.UseCompressor(gzip.Name))
	},
	"large request": func(ctx context.Context, c *grpc.ClientConn) seen {
		return unary(ctx, c, strings.Repeat("k", requestMax-100))
	},
	"too large": func(ctx context.Context, c *grpc.ClientConn) seen {
		return unary(ctx, c, strings.Repeat("k", requestMax))
	},
	"too large, compressed": func(ctx context.Context, c *grpc.ClientConn) seen {
		return unary(ctx, c, strings.Repeat("k", 2*requestMax), grpc.UseCompressor(gzip.Name))
	},
	"deadline": func(ctx context.Context, c *grpc.ClientConn) seen {
		ctx, cancel := context.WithTimeout(ctx, time.Hour)
		defer cancel()
		return unary(ctx, c, "deadline")
	},
	"timeout": func(ctx context.Context, c *grpc.ClientConn) seen {
		ctx, cancel := context.WithTimeout(ctx, 20*time.Millisecond)
		defer cancel()
		// The client's own clock may end the call before the answer comes. So only the code is the same.
		return seen{code: unary(ctx, c, "wait").code}
	},
	"metadata": func(ctx context.Context, c *grpc.ClientConn) seen {
		ctx = metadata.AppendToOutgoingContext(
			ctx, "a", "1", "a", "2", "b-bin", "\x00\xff", "c", strings.Repeat("long", 10000),
		)
		return unary(ctx, c, "metadata")
	},
	"watch": func(ctx context.Context, c *grpc.ClientConn) seen { return watch(ctx, c, 5, false) },
	"watch, cancelled": func(ctx context.Context, c *grpc.ClientConn) seen {
		return watch(ctx, c, 3, true)
	},
	"watch, compressed": func(ctx context.Context, c *grpc.ClientConn) seen {
		return watch(ctx, c, 3, false, grpc.UseCompressor(gzip.Name))
	},
	"snapshot": func(ctx context.Context, c *grpc.ClientConn) (s seen) {
		ss, err := pb.NewMaintenanceClient(c).Snapshot(ctx, &pb.SnapshotRequest{})
		for err == nil {
			var r *pb.SnapshotResponse
			if r, err = ss.Recv(); err == nil {
				s.add(r)
			}
		}
		s.header, _ = ss.Header()
		s.trailer = ss.Trailer()
		if errors.Is(err, io.EOF) {
			err = nil
		}
		s.end(err)
		return s
	},
}

func init() {
	for _, key := range []string{
		"", "peer", "plain error:x", "plain error:", "details:why", "metadata:error", "send header",
		"status:1", "status:5", "status:14", "status:16", "status:99",
		"bytes:0", "bytes:16000", "bytes:16350", "bytes:16383", "bytes:16384", "bytes:16385", "bytes:65535",
		"bytes:20000000",
	} {
		exchanges["range "+key] = func(
			ctx context.Context, c *grpc.ClientConn,
		) seen {
			return unary(ctx, c, key)
		}
	}
}

func watch(ctx context.Context, c *grpc.ClientConn, n int, cancel bool, opts ...grpc.CallOption) (s seen) {
	ss, err := pb.NewWatchClient(c).Watch(ctx, opts...)
	if err != nil {
		s.end(err)
		return s
	}
	for i := range n {
		create := &pb.WatchCreateRequest{Key: []byte(strings.Repeat("k", i*100000))}
		req := &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}
		if cancel && i == n-1 {
			req.RequestUnion = &pb.WatchRequest_CancelRequest{CancelRequest: &pb.WatchCancelRequest{}}
		}
		if err := ss.Send(req); err != nil {
			break
		}
		r, err := ss.Recv()
		if err != nil {
			s.trailer = ss.Trailer()
			s.end(err)
			return s
		}
		s.add(r)
	}
	_ = ss.CloseSend()
	_, err = ss.Recv()
	s.header, _ = ss.Header()
	s.trailer = ss.Trailer()
	if errors.Is(err, io.EOF) {
		err = nil
	}
	s.end(err)
	return s
}

// TestAsGRPC sends the same calls to this server and to gRPC's own. Clients must see the same.
func TestAsGRPC(t *testing.T) {
	ours, other := dial(t, start(t, config())), dial(t, startOther(t))
	for name, exchange := range exchanges {
		t.Run(name, func(t *testing.T) {
			if name == "too large, compressed" || name == "range bytes:20000000" || name == "snapshot" {
				longtest.SlowUnderRace(t)
			}
			for range 3 { // the headers are encoded in other ways later
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				got, want := exchange(ctx, ours), exchange(ctx, other)
				cancel()
				if !reflect.DeepEqual(got, want) {
					t.Fatalf("this server:\n%+v\ngRPC's:\n%+v", got, want)
				}
			}
		})
	}
}
