// Package decoding makes the requests that grpc-go serves reserve memory before they are decoded.
//
// grpc-go reads a whole request first, and does not reveal its length. So unlike package grpcserver, it cannot make a
// client wait with a body for which there is no memory.
package decoding

import (
	"context"

	"github.com/pontoon-kv/pontoon/api/intake"
	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"
)

// Registrar registers services whose requests reserve memory before they are decoded. The server must use Codec.
//
// Only a codec sees an encoded request, but it does not know the call, and its errors become Internal. So the
// handler passes it a target, which has both.
type Registrar struct {
	Server grpc.ServiceRegistrar
	Gate   *intake.Gate
}

// target is a message to decode into. To other codecs it is just that message.
type target struct {
	proto.Message
	gate     *intake.Gate
	memory   *intake.Decoded
	rejected error
}

// decode calls recv, reserving the message's memory before it is decoded.
func (r Registrar) decode(memory *intake.Decoded, recv func(any) error, into any) error {
	t := &target{Message: into.(proto.Message), gate: r.Gate, memory: memory}
	if err := recv(t); err != nil {
		return err
	}
	return t.rejected
}

// RegisterService implements grpc.ServiceRegistrar.
func (r Registrar) RegisterService(desc *grpc.ServiceDesc, impl any) {
	changed := *desc
	changed.Methods = nil
	for _, m := range desc.Methods {
		handler := m.Handler
		m.Handler = func(srv any, ctx context.Context, recv func(any) error, in grpc.UnaryServerInterceptor) (any, error) {
			var memory intake.Decoded
			defer memory.Close()
			return handler(srv, ctx, func(into any) error { return r.decode(&memory, recv, into) }, in)
		}
		changed.Methods = append(changed.Methods, m)
	}
	r.Server.RegisterService(&changed, impl)
}

// Stream does the same for streams. It must be their first interceptor, because the others look at the messages.
func (r Registrar) Stream(srv any, ss grpc.ServerStream, _ *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	s := &decodingStream{ServerStream: ss, r: r}
	defer s.memory.Close()
	return handler(srv, s)
}

type decodingStream struct {
	grpc.ServerStream
	r      Registrar
	memory intake.Decoded
}

// RecvMsg implements grpc.ServerStream.
func (s *decodingStream) RecvMsg(into any) error {
	s.memory.Release()
	return s.r.decode(&s.memory, s.ServerStream.RecvMsg, into)
}

// Codec wraps the codec of a server whose services are registered through Registrar.
type Codec struct{ encoding.CodecV2 }

// Unmarshal implements encoding.CodecV2.
func (c Codec) Unmarshal(data mem.BufferSlice, into any) error {
	t, ok := into.(*target)
	if !ok {
		return c.CodecV2.Unmarshal(data, into)
	}
	whole := data.MaterializeToBuffer(mem.DefaultBufferPool())
	defer whole.Free()
	if t.rejected = t.memory.Reserve(t.gate, whole.ReadOnlyData(), t.Message); t.rejected != nil {
		return nil
	}
	return c.CodecV2.Unmarshal(mem.BufferSlice{whole}, t.Message)
}
