package router

import (
	"context"
	"net"
	"net/http"
	"strings"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/router/guard"
	"github.com/pontoon-kv/pontoon/router/internal/gateway"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
)

// A node may wait for its cluster for long: a majority may be away, or a member that may have the data does
// not answer. Probes and metrics are answered meanwhile. Otherwise a supervisor would restart a healthy
// process again and again, and its wait would never end.
//
// Connections for gRPC are accepted and kept, without an answer. So a client that balances uses another
// endpoint, and a client with one endpoint continues as soon as the node is ready.

// earlyMax bounds the connections that are kept. The oldest are closed first, because most of their clients
// have given up.
const earlyMax = 256

// isReady reports whether the node serves clients.
func (s *Server) isReady() bool {
	select {
	case <-s.cfg.Ready:
		return true
	default:
		return s.cfg.Ready == nil
	}
}

// awaitReady waits until the node serves clients. It returns false if the server is closed before that.
func (s *Server) awaitReady() bool {
	if s.cfg.Ready == nil {
		return true
	}
	select {
	case <-s.cfg.Ready:
		return true
	case <-s.rt.shutdown.Done():
		return false
	}
}

// onceReady refuses requests until the node serves clients.
func (s *Server) onceReady(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !s.isReady() {
			gateway.Unavailable(w, r, errStarting.Error())
			return
		}
		h.ServeHTTP(w, r)
	})
}

// serveGRPC serves the connections of a listener as soon as the node serves clients.
func (s *Server) serveGRPC(l net.Listener) {
	if s.isReady() {
		_ = s.direct.Serve(l)
		return
	}
	early := &earlyListener{Listener: l, kept: make(chan net.Conn, earlyMax)}
	s.wg.Go(func() { early.keep(s) })
	if s.awaitReady() {
		_ = s.direct.Serve(early)
	}
	for c := range early.kept {
		_ = c.Close()
	}
}

// earlyListener keeps connections until they are accepted.
type earlyListener struct {
	net.Listener
	kept chan net.Conn
}

func (l *earlyListener) keep(s *Server) {
	defer close(l.kept)
	for {
		c, err := l.Listener.Accept()
		if err != nil {
			return
		}
		if len(l.kept) == cap(l.kept) && !s.isReady() {
			select {
			case old := <-l.kept:
				_ = old.Close()
			default:
			}
		}
		l.kept <- c
	}
}

func (l *earlyListener) Accept() (net.Conn, error) {
	c, ok := <-l.kept
	if !ok {
		return nil, net.ErrClosed
	}
	return c, nil
}

// ServeOwner is Serve for the socket of the data directory's owner. It serves the Recovery service even before the
// node is ready, because a recovery may be what the node is waiting for.
func (s *Server) ServeOwner(l net.Listener) error {
	return s.serve(guard.OwnerListener(l), func(l net.Listener) { _ = s.grpc.Serve(l) })
}

// holdOwner makes the owner's other calls wait until the node is ready.
func (s *Server) holdOwner(ctx context.Context, method string) error {
	if s.isReady() || !guard.FromOwner(ctx) || strings.HasPrefix(method, "/"+pontoonpb.Recovery_ServiceDesc.ServiceName+"/") {
		return nil
	}
	select {
	case <-s.cfg.Ready:
		return nil
	case <-ctx.Done():
		return status.FromContextError(ctx.Err()).Err()
	case <-s.rt.shutdown.Done():
		return errStopping
	}
}

func (s *Server) holdOwnerUnary(next grpc.UnaryServerInterceptor) grpc.UnaryServerInterceptor {
	return func(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
		if err := s.holdOwner(ctx, info.FullMethod); err != nil {
			return nil, err
		}
		return next(ctx, req, info, handler)
	}
}

func (s *Server) holdOwnerStream(next grpc.StreamServerInterceptor) grpc.StreamServerInterceptor {
	return func(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
		if err := s.holdOwner(ss.Context(), info.FullMethod); err != nil {
			return err
		}
		return next(srv, ss, info, handler)
	}
}
