package namespace

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
)

// Stream returns a stream that is bound to p, and whose messages are translated.
func (p Prefix) Stream(ss grpc.ServerStream) grpc.ServerStream {
	if len(p) == 0 {
		return ss
	}
	return &stream{ss, p.Bind(ss.Context(), nil), p}
}

type stream struct {
	grpc.ServerStream
	ctx    context.Context
	prefix Prefix
}

// Context implements grpc.ServerStream.
func (s *stream) Context() context.Context { return s.ctx }

// SendMsg implements grpc.ServerStream.
func (s *stream) SendMsg(m any) error { return s.ServerStream.SendMsg(s.prefix.Response(m)) }

// RecvMsg implements grpc.ServerStream.
func (s *stream) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	p := s.prefix
	switch r := m.(type) {
	case *pb.RangeRequest:
		r.Key, r.RangeEnd = p.Key(r.Key), p.rangeEnd(r.RangeEnd)
	case *pb.WatchRequest:
		if c := r.GetCreateRequest(); c != nil {
			if len(c.Key) == 0 {
				c.Key = zero // as in etcd
			}
			c.Key, c.RangeEnd = p.Key(c.Key), p.rangeEnd(c.RangeEnd)
		}
	}
	return nil
}
