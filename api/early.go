package api

import (
	"context"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/api/gateway"
	"github.com/pontoon-kv/pontoon/api/guard"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// A starting node may wait a long time for its cluster: quorum may be lost, or a member that may have the data is
// unreachable. Probes and metrics are served meanwhile. Otherwise a supervisor would keep restarting a healthy
// process, and its wait would never end.
//
// gRPC connections are accepted but not served yet. A load-balancing client then uses another endpoint, and a client
// with one endpoint proceeds as soon as the node is ready.

// earlyMax limits the connections that wait for the node to become ready. The oldest are closed first, because most
// of their clients have timed out.
const earlyMax = 256

// isReady reports whether the node serves clients.
func (s *Server) isReady() bool {
	select {
	case <-s.cfg.Ready:
		return true
	default:
		return false
	}
}

// awaitReady waits until the node serves clients. It returns false if the server is closed before that.
func (s *Server) awaitReady() bool {
	select {
	case <-s.cfg.Ready:
		return true
	case <-s.svc.shutdown.Done():
		return false
	}
}

// onceReady rejects requests until the node is ready.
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

// earlyListener queues the connections that arrive before the node is ready.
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

// ServeOwner is Serve for the Unix socket in the data directory, which only the directory's owner can open. It serves
// the Recovery service even before the node is ready, because a recovery may be what the node is waiting for.
func (s *Server) ServeOwner(l net.Listener) error {
	return s.serve(guard.OwnerListener(l), func(l net.Listener) { _ = s.grpc.Serve(l) })
}

// errSnapshotBeforeReady is not Unavailable, which etcd's client would retry forever.
var errSnapshotBeforeReady = status.Error(codes.FailedPrecondition,
	"pontoon: failed to save a snapshot: the node is still starting, and waits for quorum; "+
		"start the other nodes, or stop this one and run pontoon salvage on its data directory")

// holdOwner blocks calls on the data directory's socket until the node is ready, except the overview and those to
// the Recovery service.
func (s *Server) holdOwner(ctx context.Context, method string) error {
	if s.isReady() || !guard.FromOwner(ctx) || method == pontoonpb.Admin_Overview_FullMethodName ||
		strings.HasPrefix(method, "/"+pontoonpb.Recovery_ServiceDesc.ServiceName+"/") {
		return nil
	}
	// The clients of snapshots set no deadline, because a download can take any time.
	var overdue <-chan time.Time
	if method == pb.Maintenance_Snapshot_FullMethodName || method == pontoonpb.Admin_SnapshotSave_FullMethodName {
		overdue = time.After(s.svc.timeout)
	}
	select {
	case <-s.cfg.Ready:
		return nil
	case <-overdue:
		return errSnapshotBeforeReady
	case <-ctx.Done():
		return status.FromContextError(ctx.Err()).Err()
	case <-s.svc.shutdown.Done():
		return errStopping
	}
}

// earlyUnary is holdOwner, and also restricts the JSON admin API. A starting node may not have read the users yet, and
// then cannot know that auth is enabled. So it serves at most the overview, without keys.
func (s *Server) earlyUnary(next grpc.UnaryServerInterceptor) grpc.UnaryServerInterceptor {
	return func(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
		if err := s.holdOwner(ctx, info.FullMethod); err != nil {
			return nil, err
		}
		switch {
		case s.isReady() || guard.FromOwner(ctx) || s.svc.guard.On():
			return next(ctx, req, info, handler)
		case info.FullMethod == pontoonpb.Admin_Overview_FullMethodName && !s.cfg.NoEarlyOverview:
			return guard.RedactResult(next(ctx, req, info, handler))
		}
		return nil, status.Error(codes.Unavailable, errStarting.Error())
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
