package api

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/api/guard"
	"github.com/pontoon-kv/pontoon/audit"
	"google.golang.org/grpc"
)

// record writes a call that has ended into the audit log. user is the client's name if it was looked up
// before the call, else empty.
func (svc *Services) record(ctx context.Context, method, user string, req, resp any, err error) {
	if guard.FromRecipe(ctx) {
		return // the client's own call is recorded, and not what a lock or an election does for it
	}
	call := audit.Call{Time: time.Now(), Method: method, Request: req, Response: resp, Err: err}
	if !svc.audit.Wants(&call) {
		return
	}
	call.Address, call.User = guard.Address(ctx), user
	if user == "" {
		call.User = svc.guard.User(ctx)
	}
	if c := guard.Certificate(ctx); c != nil {
		call.Certificate, call.Serial = c.Subject.CommonName, c.SerialNumber.Text(16)
	}
	svc.audit.Record(call)
}

// recorded is a stream for one request. It keeps that for the audit log, and the last response if the log
// wants it.
type recorded struct {
	grpc.ServerStream
	audited   bool
	req, resp any
}

func (s *recorded) RecvMsg(m any) error {
	err := s.ServerStream.RecvMsg(m)
	if err == nil && s.req == nil {
		s.req = m
	}
	return err
}

func (s *recorded) SendMsg(m any) error {
	if s.audited {
		s.resp = m
	}
	return s.ServerStream.SendMsg(m)
}
