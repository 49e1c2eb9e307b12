package api

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/api/guard"
	"github.com/pontoon-kv/pontoon/audit"
	"github.com/pontoon-kv/pontoon/internal/tenancy/namespace"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
)

// errAuditSealed rejects a call whose record would be lost, because the node is about to be removed. A removed member of
// etcd responds in the same way.
var errAuditSealed = rpctypes.ErrGRPCStopped

// auditedClient is the client of a call as the guard permitted it. The node's copy of the users cannot tell that before
// the call, when it may be stale, nor after it, because the call may delete the user, revoke its role or turn auth off.
type auditedClient struct {
	user       string
	privileged bool
	operator   bool
	charged    int // see audit.Call.Charged
}

// auditedClient describes the client of a call. ctx is the context that the guard gave to the service.
func (svc *Services) auditedClient(ctx context.Context) auditedClient {
	user, privileged, operator := svc.guard.Describe(ctx)
	return auditedClient{user: user, privileged: privileged, operator: operator}
}

// notingClient returns a handler that stores the client in by, and then calls handle, unless the client is an operator
// that makes too many changes.
func (svc *Services) notingClient(method string, by *auditedClient, handle grpc.UnaryHandler) grpc.UnaryHandler {
	return func(ctx context.Context, req any) (any, error) {
		*by = svc.auditedClient(ctx)
		if by.operator {
			call := audit.Call{Time: time.Now(), Method: method, Request: req}
			svc.addClient(ctx, &call, *by)
			charged, err := svc.audit.Admit(call)
			if err != nil {
				return nil, err
			}
			by.charged = charged
		}
		return handle(ctx, req)
	}
}

// notingStream is notingClient for a stream, which the guard permits when its request arrives.
type notingStream struct {
	grpc.ServerStream
	svc *Services
	by  *auditedClient
}

func (s *notingStream) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	*s.by = s.svc.auditedClient(s.Context())
	return nil
}

// record writes a call into the audit log. by is zero if the call was not permitted, or its client was not noted.
func (svc *Services) record(ctx context.Context, method string, by auditedClient, req, resp any, err error) {
	if guard.FromRecipe(ctx) {
		return // the client's own call is recorded, and not what a lock or an election does for it
	}
	call := audit.Call{Time: time.Now(), Method: method, Request: req, Response: resp, Err: err}
	if !svc.audit.Wants(&call) {
		return
	}
	svc.addClient(ctx, &call, by)
	svc.audit.Record(call)
}

// addClient sets the fields of a call that describe its client.
func (svc *Services) addClient(ctx context.Context, call *audit.Call, by auditedClient) {
	call.Address = guard.Address(ctx)
	call.User = by.user
	call.Privileged = by.privileged
	call.Operator = by.operator
	call.Charged = by.charged
	if call.User == "" {
		call.User = svc.guard.User(ctx)
	}
	if c := guard.Certificate(ctx); c != nil {
		call.Certificate, call.Serial = svc.cfg.CertIdentity.UserOf(c), c.SerialNumber.Text(16)
	}
}

// recordStart records a read that continues indefinitely, before it returns any data. After an error, it must return none.
func (svc *Services) recordStart(ctx context.Context, method string, req any) error {
	if !svc.audit.Enter() {
		return errAuditSealed
	}
	defer svc.audit.Leave()
	svc.record(ctx, method, auditedClient{}, req, nil, nil)
	return nil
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

// recorded is a stream for one request. It keeps what the audit log needs, and records an audited read when its first
// response is sent.
type recorded struct {
	grpc.ServerStream
	svc     *Services
	method  string
	prefix  namespace.Prefix
	audited bool // every call of the method is recorded when it ends

	req, resp any
	responded bool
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
	} else if !s.responded {
		if err := s.recordRead(); err != nil {
			return err
		}
	}
	s.responded = true
	return s.ServerStream.SendMsg(m)
}

func (s *recorded) recordRead() error {
	req := s.prefix.ForAudit(s.req)
	if !s.svc.audit.WantsRead(req) {
		return nil
	}
	return s.svc.recordStart(s.Context(), s.method, req)
}

// end records the stream's outcome. A read that has responded has its record already, unless it lost its permission.
func (s *recorded) end(by auditedClient, err error) {
	if s.audited || !s.responded || audit.IsRefusal(err) {
		s.svc.record(s.Context(), s.method, by, s.prefix.ForAudit(s.req), s.resp, err)
	}
}
