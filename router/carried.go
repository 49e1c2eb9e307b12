package router

import (
	"bytes"

	"github.com/pontoon-kv/pontoon/proto/callspb"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/router/carry"
	"github.com/pontoon-kv/pontoon/router/internal/sendbuf"
	"google.golang.org/grpc"
)

// newCarry makes the service for package client. Its calls pass the interceptors of a unary call.
func (s *Server) newCarry(unary grpc.UnaryServerInterceptor) *carry.Server {
	c := carry.New(carry.Config{
		Unary: unary, Codec: sendbuf.NewCodec(), Node: uint64(s.rt.self), Locate: s.rt.locate,
		Shutdown: s.rt.shutdown, MaxCalls: int(s.cfg.MaxConcurrentStreams), MaxBytes: s.memoryShare(16),
		Intake: s.intake,
	})
	s.rt.Register(c)
	return c
}

// locate returns the range of a request and its leader, if that is not the node that the client has named.
//
// Range boundaries reveal keys. So the client only learns the bounds within the span in which it has the same
// permissions as for the key of its request, which was permitted.
func (rt *Router) locate(req any, leader uint64) *callspb.Range {
	key := callspb.KeyOf(req)
	if len(key) == 0 {
		return nil
	}
	one := ids.UserSpan(key, nil)
	span, leads := rt.client.Leader(one.Start)
	if leads == 0 || uint64(leads) == leader {
		return nil
	}
	span = span.Intersect(rt.auth.Store.Copy().Cover(one))
	r := &callspb.Range{Start: ids.EtcdKey(span.Start), Leader: uint64(leads)}
	if !bytes.Equal(span.End, ids.UserSpace.End) {
		r.End = ids.EtcdKey(span.End)
	}
	return r
}
