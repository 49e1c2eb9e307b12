package admin

import (
	"cmp"
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/audit"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// auditTimeout is how long a node may search its audit log. It reads up to 256 MiB, and as much of inherited files.
const auditTimeout = 20 * time.Second

// Audit implements pontoonpb.AdminServer. It asks all nodes at once, because each has recorded the calls
// that it has served.
func (s *Service) Audit(
	parent context.Context, r *pontoonpb.AuditRequest,
) (*pontoonpb.AuditResponse, error) {
	if err := cmp.Or(audit.CheckMethod(r.Method), audit.CheckOp(r.Op)); err != nil {
		return nil, status.Error(codes.InvalidArgument, "pontoon: "+err.Error())
	}
	wait := auditTimeout
	if end, ok := parent.Deadline(); ok {
		// A silent node must not cost the client the lines of the others.
		wait = min(wait, time.Until(end)*3/4)
	}
	members, err := s.deps.Cluster.Members(parent, false)
	if err != nil {
		return nil, s.deps.ClusterError(parent, err)
	}
	ctx, cancel := context.WithTimeout(parent, wait)
	defer cancel()
	var answers []audit.Answer
	failed := s.askAll(ctx, members, &pontoonpb.NodeStatusRequest{Audit: r},
		func(m *Member, resp *pontoonpb.NodeStatusResponse) error {
			answers = append(answers, audit.Answer{Node: m.Name, Response: resp.Audit})
			return nil
		})
	resp := audit.Merge(r, answers)
	resp.Errors = append(resp.Errors, s.unanswered(parent, failed)...)
	return resp, nil
}

// nodeAudit searches this node's own log.
func (s *Service) nodeAudit(ctx context.Context, r *pontoonpb.AuditRequest) *pontoonpb.AuditResponse {
	ctx, cancel := context.WithTimeout(ctx, auditTimeout)
	defer cancel()
	resp, err := s.deps.Audit.Read(ctx, r)
	if err != nil {
		return &pontoonpb.AuditResponse{Errors: []string{err.Error()}}
	}
	return resp
}
