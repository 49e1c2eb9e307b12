package guard

import (
	"context"
	"sync"

	"github.com/pontoon-kv/pontoon/auth"
	"google.golang.org/grpc"
)

// Stream returns a stream whose messages pass the rule before the service gets them. The context of the
// returned stream has the pass of the last one. answers is set if the client sends one request, and only gets
// answers after that.
func (g *Guard) Stream(ss grpc.ServerStream, r *Rule, answers bool) grpc.ServerStream {
	if r.needs == open {
		return ss
	}
	return &stream{ServerStream: ss, g: g, rule: r, answers: answers, ctx: ss.Context()}
}

type stream struct {
	grpc.ServerStream
	g       *Guard
	rule    *Rule
	answers bool

	mu  sync.Mutex
	ctx context.Context // guarded by mu
	req any             // guarded by mu: the last message
	by  *auth.Copy      // guarded by mu: what req was checked by
}

// Context has the pass of the message that was received last.
func (s *stream) Context() context.Context {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ctx
}

// RecvMsg implements grpc.ServerStream.
func (s *stream) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	return s.permit(m)
}

// SendMsg implements grpc.ServerStream. An answer may consist of many messages, and take hours. So if users
// or roles change meanwhile, the request is checked again.
func (s *stream) SendMsg(m any) error {
	if s.answers {
		s.mu.Lock()
		req, same := s.req, s.by == s.g.cfg.Store.Copy()
		s.mu.Unlock()
		if !same {
			if err := s.permit(req); err != nil {
				return err
			}
		}
	}
	return s.ServerStream.SendMsg(m)
}

func (s *stream) permit(req any) error {
	by := s.g.cfg.Store.Copy()
	ctx := s.ServerStream.Context()
	if by.Fence() > 0 {
		var err error
		if ctx, err = s.g.permit(ctx, s.rule, req); err != nil {
			return err
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ctx, s.req, s.by = ctx, req, by
	return nil
}
