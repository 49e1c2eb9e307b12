package grpcserver

import (
	"context"
	"errors"
	"strings"

	"github.com/pontoon-kv/pontoon/api/grpcserver/grpcabort"
	"github.com/pontoon-kv/pontoon/api/grpcserver/grpccompress"
	"github.com/pontoon-kv/pontoon/api/grpcserver/grpccork"
	"github.com/pontoon-kv/pontoon/api/intake"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// call is a request and its answer. It is also the context of its handler.
type call struct {
	CallContext
	conn *conn
	id   uint32
	head *head

	// These belong to the reader, until it starts the handler of a unary call.
	message  message
	early    proto.Message // the request of a unary call, if it was decoded before its handler was called
	received int64
	discards bool   // the call has ended, and the rest of its request is dropped
	behind   bool   // the connection had unsent responses when the handler started
	list     bool   // the response may be very large; see Config.IsList
	inbox    *inbox // queues the messages of a stream; nil for a unary call

	decoded intake.Decoded // memory reserved for the decoded request, or for a stream's last message
	corked  bool           // see grpccork; it belongs to the goroutine that sends

	// These are guarded by conn.mu.
	requestEnded bool
	running      bool // the handler is called and has not returned
	orphan       bool // the client has canceled the call, but its handler still runs
	header       metadata.MD
	trailer      metadata.MD
	headersSent  bool
	outbox
	inflow
	laneState
}

// serve calls the handler.
func (s *call) serve() {
	m := s.head.method
	if s.head.web != nil {
		s.serveWeb()
		return
	}
	if m.stream != nil {
		err := s.serveStream()
		s.inbox.close()
		s.conn.returned(s)
		s.conn.finish(s, nil, statusOf(err))
		s.conn.flush()
		return
	}
	if s.early == nil && !s.message.whole() {
		s.conn.returned(s)
		s.conn.finish(s, nil, status.New(codes.Internal,
			"cardinality violation: received no request message from non-client-streaming RPC"))
		s.conn.flush()
		return
	}
	resp, err := m.unary.Handler(m.impl, s, func(into any) error {
		if s.early != nil {
			proto.Merge(into.(proto.Message), s.early)
			s.early = nil
		} else if err := s.decode(s.message, into); err != nil {
			return err
		}
		s.message.free()
		return s.awaitTurn(into)
	}, s.conn.srv.cfg.Unary)
	s.message.free()
	s.conn.returned(s)
	s.conn.answer(s, resp, err)
	s.conn.flush()
}

func (s *call) serveStream() error {
	m, ss := s.head.method, serverStream{s}
	if in := s.conn.srv.cfg.Stream; in != nil {
		return in(m.impl, ss, &m.info, m.stream.Handler)
	}
	return m.stream.Handler(m.impl, ss)
}

// statusOf returns the status for a handler's error, as gRPC does.
func statusOf(err error) *status.Status {
	if err == nil {
		return status.New(codes.OK, "")
	}
	if st, ok := status.FromError(err); ok {
		return st
	}
	return status.FromContextError(err)
}

var errHeadersSent = errors.New("transport: SendHeader called multiple times")

func (s *call) setHeader(md metadata.MD) error {
	if md.Len() == 0 {
		return nil
	}
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	if s.headersSent || s.conn.calls[s.id] != s {
		return errHeadersSent
	}
	s.header = metadata.Join(s.header, md)
	return nil
}

func (s *call) sendHeader(md metadata.MD) error {
	c := s.conn
	c.mu.Lock()
	if c.calls[s.id] != s {
		c.mu.Unlock()
		return s.gone()
	}
	if s.headersSent {
		c.mu.Unlock()
		return status.Error(codes.Internal, errHeadersSent.Error())
	}
	s.header = metadata.Join(s.header, md)
	c.sendHeaders(s)
	c.mu.Unlock()
	c.flushOnce()
	return nil
}

func (s *call) setTrailer(md metadata.MD) {
	if md.Len() == 0 {
		return
	}
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	s.trailer = metadata.Join(s.trailer, md)
}

// gone is the error for a call whose client does not wait any more.
func (s *call) gone() error {
	err := s.Err()
	if err == nil {
		err = context.Canceled
	}
	return status.FromContextError(err).Err()
}

// transportStream is a call as grpc.SetHeader and the like see it.
type transportStream struct{ s *call }

// Method implements grpc.ServerTransportStream.
func (t transportStream) Method() string { return t.s.head.method.info.FullMethod }

var _ grpccompress.Stream = transportStream{}

// SendCompress implements grpccompress.Stream.
func (t transportStream) SendCompress() string {
	if c := t.s.head.compressor; c != nil {
		return c.Name()
	}
	return ""
}

var _ grpcabort.Stream = transportStream{}

// StreamID implements grpcabort.Stream.
func (t transportStream) StreamID() uint32 { return t.s.id }

// Ping implements grpcabort.Stream.
func (t transportStream) Ping() <-chan struct{} { return t.s.conn.probe() }

// Abort implements grpcabort.Stream.
func (t transportStream) Abort(st *status.Status) { t.s.conn.abort(t.s, st, false) }

// AbortRead implements grpcabort.Stream. Most clients report a status that comes within a message, but grpc-go replaces it
// by codes.Internal. Its call is refused instead, so that it repeats the read, and gets the status or a whole response.
func (t transportStream) AbortRead(st *status.Status) {
	agents := metadata.ValueFromIncomingContext(t.s, "user-agent")
	isGRPCGo := len(agents) > 0 && strings.Contains(agents[0], "grpc-go/")
	t.s.conn.abort(t.s, st, isGRPCGo)
}

var _ grpccork.Stream = transportStream{}

// Cork implements grpccork.Stream.
func (t transportStream) Cork(more bool) { t.s.corked = more }

// SetHeader implements grpc.ServerTransportStream.
func (t transportStream) SetHeader(md metadata.MD) error { return t.s.setHeader(md) }

// SendHeader implements grpc.ServerTransportStream.
func (t transportStream) SendHeader(md metadata.MD) error { return t.s.sendHeader(md) }

// SetTrailer implements grpc.ServerTransportStream.
func (t transportStream) SetTrailer(md metadata.MD) error {
	t.s.setTrailer(md)
	return nil
}

// serverStream is a call as its handler sees it.
type serverStream struct{ s *call }

var _ grpc.ServerStream = serverStream{}

// SetHeader implements grpc.ServerStream.
func (t serverStream) SetHeader(md metadata.MD) error { return t.s.setHeader(md) }

// SendHeader implements grpc.ServerStream.
func (t serverStream) SendHeader(md metadata.MD) error { return t.s.sendHeader(md) }

// SetTrailer implements grpc.ServerStream.
func (t serverStream) SetTrailer(md metadata.MD) { t.s.setTrailer(md) }

// Context implements grpc.ServerStream.
func (t serverStream) Context() context.Context { return t.s }

// RecvMsg implements grpc.ServerStream.
func (t serverStream) RecvMsg(into any) error {
	s := t.s
	s.decoded.Release()
	for {
		m, err, ok := s.inbox.next()
		if ok {
			if err != nil {
				return err
			}
			defer m.free()
			defer m.body.Done()
			s.conn.mu.Lock()
			if s.widen() {
				s.conn.startWriter()
			}
			s.conn.mu.Unlock()
			return s.decode(m, into)
		}
		select {
		case <-s.inbox.wake:
		case <-s.Done():
			return s.gone()
		}
	}
}

// SendMsg implements grpc.ServerStream. It blocks while the client reads too slowly.
func (t serverStream) SendMsg(m any) error {
	s := t.s
	data, err := s.conn.srv.encode(m, s.head.compressor)
	if err != nil {
		return err
	}
	return s.conn.send(s, data)
}

// encoded is a message as it is sent, with its prefix. Its buffers are freed once they are written.
type encoded struct {
	data  mem.BufferSlice
	bytes int
	plain bool // the buffers are plain memory, so reading them is cheap
}
