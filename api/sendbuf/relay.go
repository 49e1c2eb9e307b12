package sendbuf

import (
	"context"
	"strconv"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"
)

// The JSON gateway calls the node's own gRPC server over one shared connection. A stream's messages leave that
// connection at once, and then wait in the gateway as JSON. A relay links the two ends, so that a message is charged to
// the HTTP request until the gateway has written it:
//
//	handler ─► countedStream ─► loopback ─► relayedStream ─► gateway ─► client
//	                └───────────── relay ────────┘

// relayHeader has the ID of a stream's relay.
const relayHeader = "pontoon-relay"

// relay is a stream that the gateway translates for an HTTP request.
type relay struct {
	conn *clientConn // of the request
	sent int         // the number of messages; it belongs to the sender

	mu sync.Mutex
	// receives counts the gateway's calls of RecvMsg. With each, it has finished writing all earlier messages.
	receives int
	pending  *held // the message that the sender waits for, or nil
	number   int   // of that message, counted from 1
}

// TranslatedStream is the client interceptor for streams on the gateway's loopback connection.
func (u *Tracker) TranslatedStream(
	ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer,
	opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	conn := connOf(ctx)
	if conn == nil {
		return open(ctx, desc, cc, method, opts...)
	}
	r := &relay{conn: conn}
	id := strconv.FormatUint(u.lastRelay.Add(1), 10)
	u.relays.Store(id, r)
	context.AfterFunc(ctx, func() { u.relays.Delete(id) }) // the gateway cancels ctx when the request ends
	md, ok := metadata.FromOutgoingContext(ctx)
	if !ok {
		md = metadata.MD{}
	}
	md.Set(relayHeader, id) // replaces any that the client has sent
	s, err := open(metadata.NewOutgoingContext(ctx, md), desc, cc, method, opts...)
	if err != nil {
		return nil, err
	}
	return &relayedStream{ClientStream: s, relay: r}, nil
}

// relayOf returns the relay of a stream that the server has accepted, or nil. Only the node itself can name one.
func (u *Tracker) relayOf(ctx context.Context) *relay {
	if conn := connOf(ctx); conn == nil || !conn.loopback {
		return nil
	}
	for _, id := range metadata.ValueFromIncomingContext(ctx, relayHeader) {
		if r, ok := u.relays.Load(id); ok {
			return r.(*relay)
		}
	}
	return nil
}

// relayedStream is the gateway's end of a stream.
type relayedStream struct {
	grpc.ClientStream
	relay *relay
}

// RecvMsg implements grpc.ClientStream.
func (s *relayedStream) RecvMsg(m any) error {
	if written := s.relay.receive(); written != nil {
		written.end()
	}
	return s.ClientStream.RecvMsg(m)
}

// receive counts a call of RecvMsg. It returns the pending message if the gateway has now written it.
func (r *relay) receive() (written *held) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.receives++
	if r.receives > r.number {
		written, r.pending = r.pending, nil
	}
	return written
}

// sendRelayed sends a message to the gateway. If it is charged, h is not nil, and the call waits until the gateway has
// written it. So a client that stops reading holds one such message.
func (s *countedStream) sendRelayed(m proto.Message, h *held) error {
	r := s.relay
	r.sent++
	if h == nil {
		return s.ServerStream.SendMsg(m)
	}
	r.conn.identify(s.ctx)
	h.attach(r.conn)
	r.mu.Lock()
	r.pending = h
	r.number = r.sent
	r.mu.Unlock()
	if err := s.ServerStream.SendMsg(m); err != nil {
		return err // the end of the request releases the memory
	}
	return s.await(h)
}
