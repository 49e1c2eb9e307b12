// Package grpccork lets a handler send several messages with one write. grpc-go's writer gathers messages by itself.
package grpccork

// Stream is implemented by the grpc.ServerTransportStream of package grpcserver.
type Stream interface {
	// Cork says whether another message follows the next one at once. If so, the two may share a write. Only the
	// goroutine that sends may call it.
	Cork(more bool)
}
