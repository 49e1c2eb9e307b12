package grpcserver

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/api/intake"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/keepalive"
)

// Config configures a Server.
type Config struct {
	// Credentials perform the handshake of each connection, and identify its client.
	Credentials credentials.TransportCredentials
	Unary       grpc.UnaryServerInterceptor
	Stream      grpc.StreamServerInterceptor
	// Codec encodes the responses that are not a proto.Message. Requests always are one.
	Codec encoding.CodecV2
	// Quick has the methods, by full name, whose calls need no goroutine of their own.
	Quick map[string]*Quick
	// HTTP handles requests that are not gRPC; nil: they are refused. It gets whole requests, and its answers
	// are sent as they are written. It may not panic.
	HTTP http.Handler
	// MaxRequestBytes bounds the messages of clients.
	MaxRequestBytes int
	// MaxConcurrentStreams bounds the calls of a connection; 0: no limit.
	MaxConcurrentStreams uint32
	// StreamWindow and ConnWindow bound what a client may send before the server has read it.
	StreamWindow, ConnWindow uint32
	// Intake admits requests by their announced length, and may make StreamWindow smaller; nil: no limit.
	Intake *intake.Gate
	// UnsentBytes limits the responses that wait for clients: those to each kind of unary call on a
	// connection. All streams of the server together get a quarter as much, and so do delayed rejections. 0: 16 MiB.
	UnsentBytes int
	// IsList reports whether a request may have a very large response. Such calls are a kind of their own.
	IsList func(req any) bool
	// A client that pings more often than MinPing is disconnected; 0: five minutes.
	MinPing time.Duration
	// Keepalive has the server's own pings: Time and Timeout. 0: two hours and 20 s.
	Keepalive keepalive.ServerParameters
	// Sent and Received count the bytes of messages, without what gRPC adds.
	Sent, Received Counter
}

// Counter is a prometheus.Counter, or the like.
type Counter interface{ Add(n float64) }

type uncounted struct{}

func (uncounted) Add(float64) {}

// Server is a gRPC server. It implements grpc.ServiceRegistrar.
type Server struct {
	cfg     Config
	methods map[string]*method // by full name; not changed once the server serves
	workers *tasks.Pool
	done    chan struct{}  // closed by Stop
	wg      sync.WaitGroup // counts readers and fast-path calls

	// Each call begins with a receive window of initialWindow. A stream with many requests then gets streamWindow.
	initialWindow, streamWindow uint32
	streamed                    atomic.Int64 // bytes in the outboxes of streams
	delayed                     atomic.Int64 // bytes of the calls whose rejection is delayed

	mu        sync.Mutex
	closed    bool          // guarded by mu: no connection is accepted any more
	empty     chan struct{} // closed once the server is closed and its last connection has ended
	listeners map[net.Listener]struct{}
	conns     map[*conn]struct{}
}

// method is a method of a service: unary, or a stream.
type method struct {
	impl     any
	unary    *grpc.MethodDesc
	fastPath *Quick // of a unary method; nil: each call gets its handler
	stream   *grpc.StreamDesc
	info     grpc.StreamServerInfo
}

// New makes a server without services.
func New(cfg Config) *Server {
	if cfg.MinPing <= 0 {
		cfg.MinPing = 5 * time.Minute
	}
	if cfg.Keepalive.Time <= 0 {
		cfg.Keepalive.Time = 2 * time.Hour
	}
	if cfg.Keepalive.Timeout <= 0 {
		cfg.Keepalive.Timeout = 20 * time.Second
	}
	if cfg.Sent == nil {
		cfg.Sent = uncounted{}
	}
	if cfg.Received == nil {
		cfg.Received = uncounted{}
	}
	if cfg.UnsentBytes <= 0 {
		cfg.UnsentBytes = 16 << 20
	}
	initial := cfg.StreamWindow
	if cfg.Intake != nil {
		initial = min(initial, cfg.Intake.Window())
	}
	return &Server{
		initialWindow: initial, streamWindow: uint32(min(uint64(cfg.StreamWindow), 8*uint64(initial))),
		cfg: cfg, methods: map[string]*method{}, workers: tasks.NewPool(), done: make(chan struct{}),
		listeners: map[net.Listener]struct{}{}, conns: map[*conn]struct{}{}, empty: make(chan struct{}),
	}
}

// RegisterService implements grpc.ServiceRegistrar.
func (s *Server) RegisterService(d *grpc.ServiceDesc, impl any) {
	if d.HandlerType != nil && !reflect.TypeOf(impl).Implements(reflect.TypeOf(d.HandlerType).Elem()) {
		panic(fmt.Sprintf("grpcserver: %T does not implement %s", impl, d.ServiceName))
	}
	for i := range d.Methods {
		m := &d.Methods[i]
		full := "/" + d.ServiceName + "/" + m.MethodName
		s.methods[full] = &method{
			impl: impl, unary: m, fastPath: s.cfg.Quick[full], info: grpc.StreamServerInfo{FullMethod: full},
		}
	}
	for i := range d.Streams {
		m := &d.Streams[i]
		full := "/" + d.ServiceName + "/" + m.StreamName
		s.methods[full] = &method{impl: impl, stream: m, info: grpc.StreamServerInfo{
			FullMethod: full, IsClientStream: m.ClientStreams, IsServerStream: m.ServerStreams,
		}}
	}
}

// find returns the method with a full name, or gRPC's error.
func (s *Server) find(full string) (*method, error) {
	if m := s.methods[full]; m != nil {
		return m, nil
	}
	name, ok := strings.CutPrefix(full, "/")
	i := strings.LastIndexByte(name, '/')
	if !ok || i < 0 {
		return nil, fmt.Errorf("malformed method name: %q", full)
	}
	for known := range s.methods {
		if strings.HasPrefix(known, full[:i+2]) {
			return nil, fmt.Errorf("unknown method %v for service %v", name[i+1:], name[:i])
		}
	}
	return nil, fmt.Errorf("unknown service %v", name[:i])
}

// temporary is an error of Accept after which others may succeed.
type temporary interface {
	error
	Temporary() bool
}

// acceptPause is the pause after a connection could not be accepted.
const acceptPause = 10 * time.Millisecond

// Serve serves the connections of a listener until that is closed.
func (s *Server) Serve(l net.Listener) error {
	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		_ = l.Close()
		return grpc.ErrServerStopped
	}
	s.listeners[l] = struct{}{}
	s.wg.Add(1)
	s.mu.Unlock()
	defer s.wg.Done()
	defer func() {
		s.mu.Lock()
		delete(s.listeners, l)
		s.mu.Unlock()
		_ = l.Close()
	}()
	for {
		raw, err := l.Accept()
		if err == nil {
			s.wg.Go(func() { s.serve(raw) })
			continue
		}
		if t, ok := errors.AsType[temporary](err); !ok || !t.Temporary() {
			s.mu.Lock()
			defer s.mu.Unlock()
			if s.closed {
				return nil
			}
			return err
		}
		select {
		case <-time.After(acceptPause):
		case <-s.done:
			return nil
		}
	}
}

// handshakeTimeout is gRPC's default.
const handshakeTimeout = 120 * time.Second

// serve serves a connection until it ends.
func (s *Server) serve(raw net.Conn) {
	_ = raw.SetDeadline(time.Now().Add(handshakeTimeout))
	nc, info, err := s.cfg.Credentials.ServerHandshake(raw)
	if err != nil {
		if !errors.Is(err, credentials.ErrConnDispatched) {
			_ = raw.Close()
		}
		return
	}
	_ = nc.SetDeadline(time.Time{})
	c := newConn(s, nc, info)
	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		_ = nc.Close()
		return
	}
	s.conns[c] = struct{}{}
	s.mu.Unlock()
	c.serve()
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.conns, c)
	if s.closed && len(s.conns) == 0 {
		close(s.empty)
	}
}

// run has a worker run f.
func (s *Server) run(f func()) { s.workers.Run(f) }

// close accepts no more connections, and returns those that are open.
func (s *Server) close() (open []*conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.conns {
		open = append(open, c)
	}
	if s.closed {
		return open
	}
	s.closed = true
	for l := range s.listeners {
		_ = l.Close()
	}
	if len(open) == 0 {
		close(s.empty)
	}
	return open
}

// GracefulStop asks the clients to end their connections, and returns when all calls have ended. Stop ends
// the wait.
func (s *Server) GracefulStop() {
	var drains sync.WaitGroup
	for _, c := range s.close() {
		drains.Go(c.drain)
	}
	select {
	case <-s.empty:
	case <-s.done:
	}
	drains.Wait()
	s.Stop()
}

// Stop ends all connections and calls, and returns when their handlers have returned.
func (s *Server) Stop() {
	open := s.close()
	s.mu.Lock()
	select {
	case <-s.done:
	default:
		close(s.done)
	}
	s.mu.Unlock()
	for _, c := range open {
		c.fail(context.Canceled)
	}
	s.wg.Wait()
	s.workers.Close()
}
