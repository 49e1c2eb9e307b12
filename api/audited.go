package api

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/api/guard"
	"github.com/pontoon-kv/pontoon/audit"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
)

// errAuditSealed rejects a call whose record would be lost, because the node is about to be removed. A removed member of
// etcd responds in the same way.
var errAuditSealed = rpctypes.ErrGRPCStopped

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

// enterAudit is audit.Log.Enter for the fast path, if the call is audited.
func (c *fastPathCall) enterAudit() bool {
	if !c.metrics.audited {
		return true
	}
	c.inAudit = c.in.svc.audit.Enter()
	return c.inAudit
}

// leaveAudit undoes enterAudit, if that was called.
func (c *fastPathCall) leaveAudit() {
	if c.inAudit {
		c.inAudit = false
		c.in.svc.audit.Leave()
	}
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
