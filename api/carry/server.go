// Package carry serves the calls of package client: many unary calls that come over one stream.
//
//	client ─► Carry: reads the stream ─┬─► the method's fast path ─────────────────────────┬─► answers
//	   ▲                               └─► worker: the method's handler, with interceptors ┘      │
//	   └────────────────── one worker at a time writes what all of them have to send ◄────────────┘
//
// Each call has a context of its own, with the metadata, the deadline and the cancellation that its client
// has given it. Its connection is that of the stream. So for the interceptors it is a call like any other.
//
// A client that does not read its answers stops its own stream only: Carry reads no more requests until
// answers have left.
package carry

import (
	"context"
	"reflect"

	"github.com/pontoon-kv/pontoon/api/grpcserver"
	"github.com/pontoon-kv/pontoon/api/intake"
	"github.com/pontoon-kv/pontoon/proto/callspb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/metadata"
)

// Config configures a Server.
type Config struct {
	Unary grpc.UnaryServerInterceptor
	// Quick has the methods, by full name, whose calls need no goroutine of their own.
	Quick map[string]*grpcserver.Quick
	// Codec encodes the answers.
	Codec encoding.CodecV2
	// Node is the id of this node.
	Node uint64
	// Locate returns the range of a successful request if its leader is not the one that the client named, and
	// otherwise nil. It must not block.
	Locate func(ctx context.Context, req any, leader uint64) *callspb.Range
	// Shutdown ends when the node begins to stop. Clients are told to leave then.
	Shutdown context.Context
	// MaxCalls bounds the calls of a stream that are served at the same time; 0: a default.
	MaxCalls int
	// MaxBytes limits the total size of those calls' requests, but one request may exceed it; 0: no limit.
	MaxBytes int
	// Intake has the memory for decoded requests; nil: no limit.
	Intake *intake.Gate
}

// callsMax is the default of Config.MaxCalls. A client that sends more waits.
const callsMax = 2048

// Server implements callspb.CallsServer. It also implements grpc.ServiceRegistrar: the unary methods of the
// services that are registered can be carried.
type Server struct {
	callspb.UnimplementedCallsServer
	cfg     Config
	methods map[string]*method // not changed once the server serves
}

// method is a method that can be carried.
type method struct {
	desc      grpc.MethodDesc
	impl      any
	fastPath  *grpcserver.Quick // nil: each call gets its handler
	transport grpc.ServerTransportStream
}

// New makes a server without services.
func New(cfg Config) *Server {
	if cfg.MaxCalls <= 0 || cfg.MaxCalls > callsMax {
		cfg.MaxCalls = callsMax
	}
	return &Server{cfg: cfg, methods: map[string]*method{}}
}

// RegisterService implements grpc.ServiceRegistrar.
func (s *Server) RegisterService(d *grpc.ServiceDesc, impl any) {
	if d.HandlerType != nil && !reflect.TypeOf(impl).Implements(reflect.TypeOf(d.HandlerType).Elem()) {
		panic("carry: the implementation does not fit " + d.ServiceName)
	}
	for _, m := range d.Methods {
		name := "/" + d.ServiceName + "/" + m.MethodName
		s.methods[name] = &method{desc: m, impl: impl, fastPath: s.cfg.Quick[name], transport: transportStream{name}}
	}
}

// transportStream is what grpc.Method and grpc.SetHeader find in the context of a carried call. Answers have
// no headers and trailers.
type transportStream struct{ method string }

// Method implements grpc.ServerTransportStream.
func (t transportStream) Method() string { return t.method }

// SetHeader implements grpc.ServerTransportStream.
func (transportStream) SetHeader(metadata.MD) error { return nil }

// SendHeader implements grpc.ServerTransportStream.
func (transportStream) SendHeader(metadata.MD) error { return nil }

// SetTrailer implements grpc.ServerTransportStream.
func (transportStream) SetTrailer(metadata.MD) error { return nil }
