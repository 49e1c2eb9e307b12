package api

import (
	"bytes"
	"context"

	"github.com/pontoon-kv/pontoon/api/carry"
	"github.com/pontoon-kv/pontoon/api/grpcserver"
	"github.com/pontoon-kv/pontoon/api/sendbuf"
	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/proto/callspb"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"google.golang.org/grpc"
)

// newCarry makes the service for package client. Its calls take the same paths as unary calls.
func (s *Server) newCarry(fastPath map[string]*grpcserver.Quick, unary grpc.UnaryServerInterceptor) *carry.Server {
	c := carry.New(carry.Config{
		Unary: unary, Codec: sendbuf.NewCodec(), Node: uint64(s.svc.self), Locate: s.svc.locate,
		Shutdown: s.svc.shutdown, MaxCalls: int(s.cfg.MaxConcurrentStreams), MaxBytes: s.memoryShare(16),
		Intake: s.intake, Quick: fastPath,
	})
	s.svc.Register(c)
	return c
}

// locate returns the range of a request and its leader, if that is not the node that the client has named.
//
// Range boundaries reveal keys. So the client only learns the bounds within the span in which it has the same
// permissions as for the key of its request, and a bound outside its namespace is left open.
func (svc *Services) locate(ctx context.Context, req any, leader uint64) *callspb.Range {
	prefix := svc.guard.Namespace(ctx)
	key := prefix.Key(callspb.KeyOf(req))
	if len(key) == 0 {
		return nil
	}
	one := ids.UserSpan(key, nil)
	span, leads := svc.client.Leader(one.Start)
	if leads == 0 || uint64(leads) == leader {
		return nil
	}
	users, name := svc.auth.Store.Copy(), svc.guard.User(ctx)
	access := users.Access(auth.Identity{User: name, Since: users.User(name).GetSince()})
	if access.Check(auth.Need{Key: key}) != nil && access.Check(auth.Need{Write: true, Key: key}) != nil {
		return nil // the request was permitted in another namespace
	}
	span = span.Intersect(users.Cover(one))
	r := &callspb.Range{Start: prefix.Strip(ids.EtcdKey(span.Start)), Leader: uint64(leads)}
	if !bytes.Equal(span.End, ids.UserSpace.End) {
		r.End = prefix.Strip(ids.EtcdKey(span.End))
	}
	return r
}
