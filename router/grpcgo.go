package router

import (
	"context"
	"math"
	"net"

	"github.com/pontoon-kv/pontoon/router/guard"
	"github.com/pontoon-kv/pontoon/router/internal/announced"
	"github.com/pontoon-kv/pontoon/router/internal/sendbuf"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/tap"
)

// grpcGoWindowMin is the smallest window that gRPC's own server accepts.
const grpcGoWindowMin = 64 << 10

// newGRPCGo makes gRPC's own server, with the router's services. If memory has a limit, it admits their unary
// requests before it reads them.
func (s *Server) newGRPCGo(
	unary grpc.UnaryServerInterceptor, stream grpc.StreamServerInterceptor, seen traffic,
) *grpc.Server {
	decoding := announced.Decoding{Gate: s.intake}
	stream = beforeStream(decoding.Stream, stream)
	if s.intake == nil || !s.cfg.GRPCGo {
		srv := grpc.NewServer(s.options(unary, stream, seen)...)
		decoding.Server = srv
		s.rt.Register(decoding)
		return srv
	}
	methods := map[string]bool{}
	streams := func(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, h grpc.StreamHandler) error {
		if methods[info.FullMethod] {
			return h(srv, ss) // it calls the unary interceptor
		}
		return stream(srv, ss, info, h)
	}
	srv := grpc.NewServer(append(s.options(unary, streams, seen),
		grpc.InTapHandle(func(ctx context.Context, info *tap.Info) (context.Context, error) {
			if methods[info.FullMethodName] {
				if observed, ok := sendbuf.NetConn(ctx).(*announced.Conn); ok {
					return observed.Tap(ctx), nil
				}
			}
			return ctx, nil
		}))...)
	decoding.Server = announced.Registrar{Server: srv, Unary: unary, Methods: methods}
	s.rt.Register(decoding)
	return srv
}

// observingCredentials has package announced observe the connections of clients.
type observingCredentials struct {
	credentials.TransportCredentials
	s *Server
}

// ServerHandshake implements credentials.TransportCredentials.
func (c observingCredentials) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn, info, err := c.TransportCredentials.ServerHandshake(raw)
	// Requests on the loopback connections were admitted when they reached the node. They must not wait again.
	if err == nil && c.s.intake != nil && c.s.cfg.GRPCGo && raw.RemoteAddr().Network() != guard.InMemory {
		conn = announced.NewConn(conn, c.s.intake.NewSender(), c.s.rt.cfg.Limits.MaxRequestBytes+requestOverhead)
	}
	return conn, info, err
}

// Clone implements credentials.TransportCredentials.
func (c observingCredentials) Clone() credentials.TransportCredentials { return c }

func (s *Server) options(
	unary grpc.UnaryServerInterceptor, stream grpc.StreamServerInterceptor, seen traffic,
) []grpc.ServerOption {
	c := &s.cfg
	opts := []grpc.ServerOption{
		grpc.Creds(s.unsent.Credentials(observingCredentials{guard.Credentials(), s})),
		grpc.UnaryInterceptor(unary), grpc.StreamInterceptor(stream),
		grpc.ForceServerCodecV2(announced.Codec{CodecV2: countingCodec{sendbuf.NewCodec(), seen}}),
		grpc.MaxRecvMsgSize(s.rt.cfg.Limits.MaxRequestBytes + requestOverhead),
		grpc.MaxSendMsgSize(math.MaxInt32),
		grpc.StaticStreamWindowSize(int32(max(s.intake.Window(), grpcGoWindowMin))), grpc.StaticConnWindowSize(connWindow),
	}
	if c.MaxConcurrentStreams > 0 {
		opts = append(opts, grpc.MaxConcurrentStreams(c.MaxConcurrentStreams))
	}
	// Over TLS, etcd lets clients without calls ping, too.
	opts = append(opts, grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{
		MinTime: c.KeepAliveMinTime, PermitWithoutStream: c.TLS != nil,
	}))
	if c.KeepAliveInterval > 0 && c.KeepAliveTimeout > 0 {
		opts = append(opts, grpc.KeepaliveParams(keepalive.ServerParameters{
			Time: c.KeepAliveInterval, Timeout: c.KeepAliveTimeout,
		}))
	}
	return append(opts, c.Options...)
}
