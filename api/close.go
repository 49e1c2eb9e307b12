package api

import (
	"context"
	"net/http"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"
)

// errStopping ends calls that would wait indefinitely. Clients retry its code on another node.
var errStopping = status.Error(codes.Unavailable, "the node is shutting down")

// stopTimeout is how long Close waits for requests to end by themselves. As in etcd, it is the request timeout.
func (s *Server) stopTimeout() time.Duration { return 5*time.Second + 2*s.svc.cfg.ElectionTimeout }

// After Close, HTTP clients still get responses until no request has arrived for partingTime. Each response tells the
// client to close the connection. If the server closed it instead, the client's next request could already be on its
// way.
const partingTime = 50 * time.Millisecond

// parting records the time of each HTTP request. Once the server is closed, it tells clients to close their
// connections.
func (s *Server) parting(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		s.asked.Store(int64(time.Since(s.created)))
		if s.svc.shutdown.Err() != nil {
			w.Header().Set("Connection", "close")
		}
		h.ServeHTTP(w, r)
	})
}

// track makes Close wait for a hijacked connection, such as a WebSocket, until done is called. It returns false if the
// server is closed.
func (s *Server) track() (done func(), ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.closed {
		return nil, false
	}
	s.sockets.Add(1)
	return s.sockets.Done, true
}

// Close accepts no more requests. It gives those in flight stopTimeout to finish, then ends them. It may be
// called twice.
func (s *Server) Close() error {
	s.mu.Lock()
	if s.mu.closed {
		s.mu.Unlock()
		return nil
	}
	s.mu.closed = true
	https, lns := s.mu.https, s.mu.lns
	s.mu.Unlock()
	s.health.Shutdown()
	s.svc.BeginShutdown()
	for _, l := range lns {
		_ = l.Close()
	}
	ctx, cancel := context.WithTimeout(context.Background(), s.stopTimeout())
	defer cancel()
	for time.Since(s.created)-time.Duration(s.asked.Load()) < s.partFor && clock.Sleep(ctx, s.partFor/5) {
	}
	// Stop the servers concurrently, so that a slow client of one does not use up the timeout of the others.
	var stops sync.WaitGroup
	for _, h := range https {
		stops.Go(func() {
			if h.Shutdown(ctx) != nil {
				_ = h.Close()
			}
		})
	}
	stops.Go(func() { stopGRPC(ctx, s.direct) })
	stops.Wait()
	s.sockets.Wait()
	if s.gateway != nil {
		s.gateway.Close()
	}
	s.closeLoops()
	stopGRPC(ctx, s.grpc)
	s.wg.Wait()
	return nil
}

// stopGRPC stops a server gracefully, or by force once ctx is done.
func stopGRPC(ctx context.Context, s grpcServer) {
	defer context.AfterFunc(ctx, s.Stop)()
	s.GracefulStop()
}

// endingHealth is gRPC's health service. Its Watch also ends when the server is closed, which waits for all
// calls: clients that check the health of their connections keep one open on each.
type endingHealth struct {
	*health.Server
	shutdown context.Context
}

// Watch implements healthpb.HealthServer.
func (h endingHealth) Watch(r *healthpb.HealthCheckRequest, ss healthpb.Health_WatchServer) error {
	ctx, cancel := context.WithCancel(ss.Context())
	defer cancel()
	defer context.AfterFunc(h.shutdown, cancel)()
	err := h.Server.Watch(r, endingWatch{ss, ctx})
	if h.shutdown.Err() != nil {
		return errStopping
	}
	return err
}

type endingWatch struct {
	healthpb.Health_WatchServer
	ctx context.Context
}

// Context implements grpc.ServerStream.
func (w endingWatch) Context() context.Context { return w.ctx }
