package api

import (
	"math"

	"github.com/pontoon-kv/pontoon/api/decoding"
	"github.com/pontoon-kv/pontoon/api/guard"
	"github.com/pontoon-kv/pontoon/api/sendbuf"
	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"
)

// grpcGoWindowMin is the smallest window that gRPC's own server accepts.
const grpcGoWindowMin = 64 << 10

// newGRPCGo creates a grpc-go server with the node's services.
func (s *Server) newGRPCGo(
	unary grpc.UnaryServerInterceptor, stream grpc.StreamServerInterceptor, seen traffic,
) *grpc.Server {
	registrar := decoding.Registrar{Gate: s.intake}
	srv := grpc.NewServer(s.options(unary, beforeStream(registrar.Stream, stream), seen)...)
	registrar.Server = srv
	s.svc.Register(registrar)
	return srv
}

func (s *Server) options(
	unary grpc.UnaryServerInterceptor, stream grpc.StreamServerInterceptor, seen traffic,
) []grpc.ServerOption {
	c := &s.cfg
	opts := []grpc.ServerOption{
		grpc.Creds(s.unsent.GRPCGoCredentials(guard.Credentials())),
		grpc.UnaryInterceptor(unary), grpc.StreamInterceptor(stream),
		grpc.ForceServerCodecV2(decoding.Codec{CodecV2: countingCodec{sendbuf.NewCodec(), seen}}),
		grpc.MaxRecvMsgSize(s.svc.cfg.Limits.MaxRequestBytes + requestOverhead),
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
	return opts
}
