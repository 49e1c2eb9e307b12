// Package grpcabort lets the owner of a node's memory find out whether a client is frozen, and end one call of a connection.
// grpc-go has no functions for that.
package grpcabort

import "google.golang.org/grpc/status"

// Margin exceeds what one write takes of a message. So a message stays incomplete if its call is aborted while the server
// reads a buffer that so many bytes follow.
const Margin = 96 << 10

// Stream is implemented by the grpc.ServerTransportStream of package grpcserver.
type Stream interface {
	// StreamID returns the ID of the call's HTTP/2 stream.
	StreamID() uint32
	// Ping returns a channel that is closed once the client has answered an HTTP/2 ping. Any goroutine may call it.
	Ping() <-chan struct{}
	// Abort ends the call at once, and frees the messages that its client has not taken. Any goroutine may call it.
	Abort(*status.Status)
	// AbortRead is Abort for a unary call that has no effects, so that its client may be told to repeat it.
	AbortRead(*status.Status)
}
