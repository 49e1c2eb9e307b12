package api

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"log"
	"math"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/api/concurrency"
	"github.com/pontoon-kv/pontoon/api/connlimit"
	"github.com/pontoon-kv/pontoon/api/gateway"
	"github.com/pontoon-kv/pontoon/api/grpcserver"
	"github.com/pontoon-kv/pontoon/api/guard"
	"github.com/pontoon-kv/pontoon/api/intake"
	"github.com/pontoon-kv/pontoon/api/sendbuf"
	"github.com/pontoon-kv/pontoon/api/sniff"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/peer/tlsserve"
	"github.com/pontoon-kv/pontoon/proto/callspb"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
	"golang.org/x/net/http2"
	"google.golang.org/grpc"
	_ "google.golang.org/grpc/encoding/gzip" // for clients that compress
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/peer"
)

// requestOverhead is added to the maximum request size to get gRPC's message limit, so that a slightly oversized
// request fails with etcd's error rather than gRPC's.
const requestOverhead = 512 << 10

// The HTTP/2 flow control windows, per stream and per connection. Without fixed windows, gRPC estimates the
// bandwidth-delay product. That adds a ping to nearly every small request, which costs both sides a write and a read.
const (
	streamWindow = 1 << 20
	connWindow   = 4 << 20
)

// ServerConfig configures the server for clients. Stuck, Degraded and Ready are required. Other zero values
// give etcd's defaults, without TLS.
type ServerConfig struct {
	// MaxConcurrentStreams bounds the streams of one connection; 0: no limit.
	MaxConcurrentStreams uint32
	// A client that pings more often than KeepAliveMinTime is disconnected. KeepAliveInterval is the time between the
	// server's own pings, and a client that does not acknowledge one within KeepAliveTimeout is disconnected. 0 means
	// gRPC's default.
	KeepAliveMinTime, KeepAliveInterval, KeepAliveTimeout time.Duration
	// SniffTimeout is how long a new connection may stay idle before it is treated as HTTP/1 (default 10 s).
	SniffTimeout time.Duration
	// TLS is for the listeners given to ServeTLS, ServeHTTP and ServeGateway; nil: none.
	TLS *tls.Config
	// Handlers are added to the HTTP paths of every listener: "/metrics", "/debug/pprof/".
	Handlers map[string]http.Handler
	// Pages are added to the HTTP paths of the listeners that serve the API in JSON.
	Pages map[string]http.Handler
	// Origins are the CORS origins that may use the API from a browser, in the form that gateway.ParseOrigin returns. Other
	// origins cannot modify anything.
	Origins []string
	// Hosts is the allowlist for the Host header of plaintext HTTP requests. If it is empty, any host is allowed.
	Hosts []string
	// NoGateway disables the JSON API under /v3/.
	NoGateway bool
	// Stuck returns an error when the process has stopped making progress and a restart may help. /livez
	// then fails.
	Stuck func() error
	// Degraded returns an error while replicas on this node have failed. /health then fails. /readyz does not,
	// because the node serves their ranges from other replicas.
	Degraded func() error
	// Ready is closed once the node can serve clients. Until then, only probes and metrics are
	// served.
	Ready <-chan struct{}
	// NoEarlyOverview withholds the overview until the node has read the users.
	NoEarlyOverview bool
	// Trace and TraceStream are optional interceptors that run inside the server's own.
	Trace       grpc.UnaryServerInterceptor
	TraceStream grpc.StreamServerInterceptor
	// Sampler says which calls Trace has to see. If it is nil, Trace sees all, which disables the fast path.
	Sampler Sampler
	// GRPCGo serves gRPC-only connections with grpc-go. By default package grpcserver serves them, which needs less
	// CPU, admits large requests before it reads them, and also handles plain HTTP/2 requests.
	GRPCGo     bool
	Logger     *zap.Logger
	Registerer prometheus.Registerer // nil: no metrics
	// ExtensiveMetrics adds a histogram of the duration of all calls, as --metrics=extensive of etcd does.
	ExtensiveMetrics bool
}

// Server is the server that clients connect to: gRPC and HTTP on the same ports.
//
//	listener ─► sniff ┬─ HTTP/2 ─► gRPC; through Go's HTTP server if the client has offered HTTP/1.1, too
//	                  └─ other  ─┬─ /health /livez /readyz /version, Handlers
//	                             └─ /v3/…, /pontoon/v1/… ─► gateway ─► gRPC, in memory
type Server struct {
	svc     *Services
	cfg     ServerConfig
	log     *zap.Logger
	limited *zap.Logger // rate-limited, for messages that clients can trigger
	refused func(net.Addr, error)
	unsent  *sendbuf.Tracker
	intake  *intake.Gate // nil: memory has no limit
	conns   *connlimit.Limiter
	calls   *callMetrics
	grpc    *grpc.Server
	// fast serves the same services on gRPC-only connections. It is nil if grpc-go serves those too.
	fast    *grpcserver.Server
	direct  grpcServer // serves gRPC-only connections: fast or grpc
	health  *health.Server
	healths healthChecks
	created time.Time
	asked   atomic.Int64      // time of the last HTTP request, relative to created: the wall clock may step
	partFor time.Duration     // see partingTime
	loop    *gateway.Loopback // for the gateway
	own     *gateway.Loopback // for the Lock and Election services
	recipes *concurrency.Services
	gateway *gateway.Gateway // nil: none
	api     http.Handler     // everything, with the gateway
	ops     *http.ServeMux   // health, version and Handlers only
	mu      struct {
		sync.Mutex
		closed bool
		https  []*http.Server
		lns    []net.Listener
	}
	wg      sync.WaitGroup // goroutines of Serve, and the loopback's
	sockets sync.WaitGroup // WebSockets
}

// grpcServer is a *grpc.Server or a *grpcserver.Server.
type grpcServer interface {
	Serve(net.Listener) error
	GracefulStop()
	Stop()
}

// NewServer creates a server. It serves clients once it is given a listener.
func NewServer(cfg ServerConfig, svc *Services) (*Server, error) {
	if cfg.Logger == nil {
		cfg.Logger = zap.NewNop()
	}
	cfg.SniffTimeout = cmp.Or(cfg.SniffTimeout, 10*time.Second)
	s := &Server{
		svc: svc, cfg: cfg, created: time.Now(), partFor: partingTime,
		log: cfg.Logger, limited: tlsserve.Limited(cfg.Logger), refused: tlsserve.Refused(cfg.Logger, "client"),
	}
	s.unsent = sendbuf.NewTracker(svc.memory, s.limited, isList, svc.guard.User)
	s.intake = intake.New(svc.memory)
	svc.unsent.Store(s.unsent)
	s.calls = newCallMetrics(cfg.Registerer, cfg.ExtensiveMetrics)
	in, seen := newInterceptor(svc, s.log, s.calls), newTraffic(cfg.Registerer)
	s.conns = in.conns
	unary, stream := s.unsent.Unary(in.unary), s.unsent.Stream(in.stream)
	if cfg.Trace != nil {
		unary, stream = beforeUnary(unary, cfg.Trace), beforeStream(stream, cfg.TraceStream)
	}
	s.grpc = s.newGRPCGo(s.earlyUnary(unary), s.holdOwnerStream(stream), seen)
	s.direct = s.grpc
	fastPath := s.newFastPath(in)
	if !cfg.GRPCGo {
		s.fast = s.newFast(fastPath, unary, stream, seen)
		svc.Register(s.fast)
		s.direct = s.fast
	}
	if cfg.Registerer != nil {
		svc.registerStatus(cfg.Registerer)
	}
	s.healths = newHealthChecks(cfg.Registerer)
	s.health = health.NewServer()
	healthpb.RegisterHealthServer(s.grpc, endingHealth{s.health, svc.shutdown})
	var err error
	translated := []grpc.DialOption{
		grpc.WithUnaryInterceptor(s.unsent.Translated), grpc.WithStreamInterceptor(s.unsent.TranslatedStream),
	}
	if s.loop, err = gateway.NewLoopback(nil, translated...); err != nil {
		return nil, err
	}
	if s.own, err = gateway.NewLoopback(guard.RecipeConn); err != nil {
		s.loop.Close()
		return nil, err
	}
	s.recipes = concurrency.New(svc.shutdown, s.own.Conn, svc.guard)
	s.recipes.Register(s.grpc)
	carried := s.newCarry(fastPath, unary)
	callspb.RegisterCallsServer(s.grpc, carried)
	s.calls.announce(s.grpc.GetServiceInfo())
	if s.fast != nil {
		callspb.RegisterCallsServer(s.fast, carried)
		s.recipes.Register(s.fast)
		healthpb.RegisterHealthServer(s.fast, endingHealth{s.health, svc.shutdown})
	}
	if err := s.openHTTP(); err != nil {
		s.closeLoops()
		return nil, err
	}
	s.wg.Go(func() { _ = s.grpc.Serve(sendbuf.Loopback(s.loop.Pipe)) })
	s.wg.Go(func() { _ = s.grpc.Serve(sendbuf.Loopback(s.own.Pipe)) })
	s.wg.Go(func() { s.unsent.Relieve(svc.shutdown) })
	return s, nil
}

// closeLoops stops the Lock and Election services and closes the loopback connections.
func (s *Server) closeLoops() {
	s.recipes.Close()
	s.own.Close()
	s.loop.Close()
}

// openHTTP builds the HTTP handlers.
func (s *Server) openHTTP() (err error) {
	mux := http.NewServeMux()
	s.handleOps(mux)
	s.ops = mux // these paths are read-only
	if s.cfg.NoGateway {
		s.api, err = gateway.GuardOrigins(mux, s.cfg.Origins, s.cfg.Hosts)
		return err
	}
	if s.gateway, err = gateway.New(s.loop.Conn); err != nil {
		return err
	}
	mux = http.NewServeMux()
	s.handleOps(mux)
	json := gateway.GatedJSON(s.unsent.Known(s.gateway), s.intake, s.svc.cfg.Limits.MaxRequestBytes)
	mux.Handle(gateway.AdminPath, json) // operators need the overview most while the node is not ready; see earlyUnary
	v3 := s.conns.JSON(s.onceReady(gateway.WebSockets(s.svc.shutdown, s.stopTimeout(), json, s.track)))
	mux.Handle("/v3/", v3)
	// Clients from the time of etcd 3.3 use this path for the same API.
	mux.HandleFunc("/v3beta/", func(w http.ResponseWriter, r *http.Request) {
		r = r.Clone(r.Context())
		r.URL.Path = "/v3/" + strings.TrimPrefix(r.URL.Path, "/v3beta/")
		v3.ServeHTTP(w, r)
	})
	for path, h := range s.cfg.Pages {
		mux.Handle(path, h)
	}
	s.api, err = gateway.GuardOrigins(mux, s.cfg.Origins, s.cfg.Hosts)
	return err
}

// beforeUnary chains two interceptors.
func beforeUnary(first, second grpc.UnaryServerInterceptor) grpc.UnaryServerInterceptor {
	return func(
		ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler,
	) (any, error) {
		return first(ctx, req, info, func(ctx context.Context, req any) (any, error) {
			return second(ctx, req, info, handler)
		})
	}
}

// beforeStream is beforeUnary for streams.
func beforeStream(first, second grpc.StreamServerInterceptor) grpc.StreamServerInterceptor {
	return func(
		srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler,
	) error {
		return first(srv, ss, info, func(srv any, ss grpc.ServerStream) error {
			return second(srv, ss, info, handler)
		})
	}
}

// Serve serves gRPC and HTTP on a listener until the listener or the server is closed. If the server was
// closed, it returns nil.
func (s *Server) Serve(l net.Listener) error { return s.serve(l, s.serveGRPC) }

func (s *Server) serve(l net.Listener, serveGRPC func(net.Listener)) error {
	hs, ok := s.begin(l, s.withGRPC(s.api))
	if !ok {
		return net.ErrClosed
	}
	m := s.newMux(l)
	// Browsers open connections before they need them. A connection that is still idle must be treated as HTTP/1,
	// because the browser would take an HTTP/2 preface for an error.
	gl := m.Match(func(c *sniff.Conn) bool {
		matches := onlyGRPC(c)
		s.conns.Sniffed(c, matches && s.fast != nil)
		return matches
	})
	tl, pl, hl := m.Match(wantsTLS), m.Match(fromProxy), m.Match(sniff.Any)
	s.wg.Go(func() { serveGRPC(gl) })
	s.wg.Go(func() { s.refuse(tl, errors.New("the client uses TLS, but this URL is http://")) })
	s.wg.Go(func() { s.refuse(pl, tlsserve.ErrProxy) })
	s.wg.Go(func() { _ = hs.Serve(hl) })
	return s.ended(m.Serve(s.svc.shutdown, s.acceptFailed))
}

// newMux returns a mux that charges connections to the memory budget.
func (s *Server) newMux(l net.Listener) *sniff.Mux {
	m := sniff.New(l, s.cfg.SniffTimeout)
	m.Match(func(c *sniff.Conn) bool {
		s.conns.Accept(s.svc.shutdown, c)
		return false
	})
	return m
}

// refuse closes connections that cannot be served, and logs why. The failure would otherwise be hard to diagnose on
// either side.
func (s *Server) refuse(l net.Listener, why error) {
	for {
		c, err := l.Accept()
		if err != nil {
			return
		}
		s.refused(c.RemoteAddr(), why)
		_ = c.Close()
	}
}

// onlyGRPC matches HTTP/2 connections, unless the client also offered HTTP/1.1 in ALPN, as reverse proxies, browsers
// and curl do. Those may mix gRPC and plain requests on one connection. gRPC clients offer only HTTP/2, and get a
// native gRPC transport, which is faster.
func onlyGRPC(sniffed *sniff.Conn) bool {
	if !sniffed.HasPrefix(http2.ClientPreface) {
		return false
	}
	c, ok := sniffed.Conn.(*tlsserve.Conn) // the first read has completed the handshake
	return !ok || !c.Offers("http/1.1")
}

// wantsTLS matches a handshake record of TLS, in any version.
func wantsTLS(c *sniff.Conn) bool { return c.HasPrefix("\x16\x03") }

func fromProxy(c *sniff.Conn) bool { return c.HasPrefix(tlsserve.ProxyHeaders...) }

// acceptPause is the delay after Accept fails, for example for lack of file descriptors. Without it, the retries
// would use a whole CPU.
const acceptPause = 50 * time.Millisecond

func (s *Server) acceptFailed(err error) {
	s.limited.Warn("failed to accept a client connection", zap.Error(err))
	clock.Sleep(s.svc.shutdown, acceptPause)
}

// ServeTLS is Serve with ServerConfig.TLS. The handshake takes place before gRPC gets the connection, so that
// gRPC uses its own transport.
func (s *Server) ServeTLS(l net.Listener) error {
	tl, err := s.secure(l)
	if err != nil {
		return err
	}
	return s.Serve(tl)
}

// ServeBoth serves clients with and without TLS on one listener.
func (s *Server) ServeBoth(l net.Listener) error {
	s.mu.Lock()
	if s.mu.closed {
		s.mu.Unlock()
		return net.ErrClosed
	}
	s.mu.lns = append(s.mu.lns, l)
	s.mu.Unlock()
	m := sniff.New(l, s.cfg.SniffTimeout)
	tl, pl := m.Match(wantsTLS), m.Match(sniff.Any)
	s.wg.Go(func() { _ = s.ServeTLS(tl) })
	s.wg.Go(func() { _ = s.Serve(pl) })
	return s.ended(m.Serve(s.svc.shutdown, s.acceptFailed))
}

// ServeGateway serves HTTP only, including the gateway. It uses TLS if secure is set and ServerConfig.TLS
// exists.
func (s *Server) ServeGateway(l net.Listener, secure bool) error {
	return s.serveHTTP(l, secure, s.api)
}

// ServeHTTP serves only health, version and ServerConfig.Handlers, for a port that is not for clients. It
// uses TLS under the same conditions as ServeGateway.
func (s *Server) ServeHTTP(l net.Listener, secure bool) error { return s.serveHTTP(l, secure, s.ops) }

func (s *Server) serveHTTP(l net.Listener, secure bool, h http.Handler) (err error) {
	if secure {
		if l, err = s.secure(l); err != nil {
			return err
		}
	}
	hs, ok := s.begin(l, h)
	if !ok {
		return net.ErrClosed
	}
	// The mux also hides TLS from net/http, which would serve only HTTP/1 on a TLS connection that it did not set up.
	m := s.newMux(l)
	all := m.Match(sniff.Any)
	s.wg.Go(func() { _ = hs.Serve(all) })
	return s.ended(m.Serve(context.Background(), s.acceptFailed))
}

func (s *Server) secure(l net.Listener) (net.Listener, error) {
	if s.cfg.TLS == nil {
		return nil, errors.New("api: a secure listener needs a TLS configuration")
	}
	c := s.cfg.TLS.Clone()
	c.NextProtos = []string{"h2", "http/1.1"}
	return tlsserve.Listen(l, c, s.refused), nil
}

// newFastPath returns the methods that have a fast path, or nil if tracing has to see every call.
func (s *Server) newFastPath(in *interceptor) map[string]*grpcserver.Quick {
	if s.cfg.Trace != nil && s.cfg.Sampler == nil {
		return nil
	}
	methods := fastPathMethods(in, s.unsent)
	if s.cfg.Trace != nil {
		unlessTraced(methods, s.cfg.Sampler)
	}
	return methods
}

// newFast creates the grpcserver.Server, which needs less CPU than grpc-go.
func (s *Server) newFast(
	fastPath map[string]*grpcserver.Quick, unary grpc.UnaryServerInterceptor, stream grpc.StreamServerInterceptor, seen traffic,
) *grpcserver.Server {
	c := &s.cfg
	return grpcserver.New(grpcserver.Config{
		Credentials: s.unsent.Credentials(guard.Credentials()), HTTP: http.HandlerFunc(s.serveWeb),
		Unary: unary, Stream: stream, Codec: sendbuf.NewCodec(), Quick: fastPath,
		MaxRequestBytes:      s.svc.cfg.Limits.MaxRequestBytes + requestOverhead,
		MaxConcurrentStreams: c.MaxConcurrentStreams,
		StreamWindow:         streamWindow, ConnWindow: connWindow, MinPing: c.KeepAliveMinTime,
		Keepalive: keepalive.ServerParameters{Time: c.KeepAliveInterval, Timeout: c.KeepAliveTimeout},
		Intake:    s.intake, UnsentBytes: s.memoryShare(4), IsList: isList,
		Sent: seen.sent, Received: seen.received,
	})
}

// SparedWatch returns an error while clients wait for the memory of a paused watch that may not be ended yet.
func (s *Server) SparedWatch() error { return s.unsent.SparedWatch() }

// memoryShare returns 1/n of the request memory budget. Without a limit it assumes 1 GiB.
func (s *Server) memoryShare(n int64) int { return int(cmp.Or(s.svc.memory.Limit(), 1<<30) / n) }

// begin creates the HTTP server of a listener, and registers both for Close. It returns false after Close.
func (s *Server) begin(l net.Listener, h http.Handler) (*http.Server, bool) {
	hs := &http.Server{
		Handler: s.parting(h), ConnContext: gateway.ConnContext(s.intake),
		ReadHeaderTimeout: 30 * time.Second, ErrorLog: log.New(httpErrors{s.limited}, "", 0),
		Protocols: new(http.Protocols), HTTP2: &http.HTTP2Config{
			MaxConcurrentStreams:      int(min(cmp.Or(s.cfg.MaxConcurrentStreams, math.MaxInt32), math.MaxInt32)),
			MaxReceiveBufferPerStream: streamWindow, MaxReceiveBufferPerConnection: connWindow,
		},
	}
	hs.Protocols.SetHTTP1(true)
	hs.Protocols.SetUnencryptedHTTP2(true) // TLS, if any, is terminated below this server
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.closed {
		return nil, false
	}
	s.mu.https = append(s.mu.https, hs)
	s.mu.lns = append(s.mu.lns, l)
	return hs, true
}

// withGRPC sends gRPC requests that arrive over Go's HTTP/2 to the gRPC server, and all others to h.
func (s *Server) withGRPC(h http.Handler) http.Handler {
	grpc := s.onceReady(gateway.GatedGRPC(s.unsent.Known(s.grpc), s.svc.cfg.Limits.MaxRequestBytes+requestOverhead))
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if gateway.IsGRPC(r) {
			if c := gateway.TLSConn(r.Context()); c != nil {
				r = r.WithContext(r.Context()) // a shallow copy
				state := c.ConnectionState()
				r.TLS = &state // gRPC finds the client's certificate there
			}
			grpc.ServeHTTP(w, r)
			return
		}
		h.ServeHTTP(w, r)
	})
}

// serveWeb serves requests that are not gRPC, from clients that offer HTTP/2 alone.
func (s *Server) serveWeb(w http.ResponseWriter, r *http.Request) {
	defer func() { // recover from panics, as net/http does
		if p := recover(); p != nil && p != http.ErrAbortHandler {
			s.limited.Error("HTTP server", zap.Any("panic", p), zap.Stack("stack"))
			w.WriteHeader(http.StatusInternalServerError)
		}
	}()
	if p, ok := peer.FromContext(r.Context()); ok && p.AuthInfo != nil && p.AuthInfo.AuthType() == "tls" {
		r = r.WithContext(gateway.WithTLS(r.Context()))
	}
	s.api.ServeHTTP(w, r)
}

// httpErrors logs the errors of Go's HTTP server, including panics of handlers.
type httpErrors struct{ log *zap.Logger }

func (e httpErrors) Write(line []byte) (int, error) {
	e.log.Warn("HTTP server", zap.ByteString("error", bytes.TrimSpace(line)))
	return len(line), nil
}

// ended suppresses a listener's error if Close caused it.
func (s *Server) ended(err error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.closed {
		return nil
	}
	return err
}
