// Package grpccompress tells a handler whether its responses are compressed. grpc-go has no function for that.
package grpccompress

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding"
)

// Stream is implemented by the grpc.ServerTransportStream of grpc-go, and by that of package grpcserver.
type Stream interface {
	// SendCompress returns the name of the compressor of the call's responses, or "".
	SendCompress() string
}

// Enabled reports whether the server compresses the responses of a call.
func Enabled(ctx context.Context) bool {
	s, ok := grpc.ServerTransportStreamFromContext(ctx).(Stream)
	return ok && s.SendCompress() != "" && s.SendCompress() != encoding.Identity
}
