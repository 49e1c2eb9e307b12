package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/placement/control"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// auditChunkTimeout limits one request for a part of an audit file.
	auditChunkTimeout = 10 * time.Second
	// auditCopyTimeout limits a copy that another node makes for the placement leader. The next one continues it.
	auditCopyTimeout = 5 * time.Minute
	// unsealPoll is how often a sealed node checks whether its decommission was canceled.
	unsealPoll = 200 * time.Millisecond
	// auditUnreadableCode stands for control.ErrAuditUnreadable between nodes.
	auditUnreadableCode = codes.Aborted
)

// auditHandover is both ends of transport.MethodAuditFiles.
type auditHandover struct{ n *Node }

// inherit implements placement.Config.InheritAudit.
func (h auditHandover) inherit(ctx context.Context, c control.AuditCopy) error {
	if c.To == h.n.id.Node {
		return h.copyHere(ctx, c.From, c.Final)
	}
	req := &pontoonpb.AuditFilesRequest{InheritFrom: uint64(c.From), Final: c.Final}
	_, err := callPeer[pontoonpb.AuditFilesResponse](ctx, h.n, c.To, transport.MethodAuditFiles, req, auditCopyTimeout)
	if status.Code(err) == auditUnreadableCode {
		return fmt.Errorf("%w from %s", control.ErrAuditUnreadable, h.n.nameOf(c.To))
	}
	return err
}

// copyHere copies the audit files of a node that is about to be removed.
func (h auditHandover) copyHere(ctx context.Context, from ids.NodeID, final bool) error {
	source := func(ctx context.Context, req *pontoonpb.AuditFilesRequest) (*pontoonpb.AuditFilesResponse, error) {
		resp, err := callPeer[pontoonpb.AuditFilesResponse](ctx, h.n, from, transport.MethodAuditFiles, req, auditChunkTimeout)
		if err != nil {
			return nil, fmt.Errorf("%w: %w", control.ErrAuditUnreadable, err)
		}
		return resp, nil
	}
	return h.n.audit.Inherit(ctx, source, final)
}

func (h auditHandover) serve(ctx context.Context, req *pontoonpb.AuditFilesRequest) (*pontoonpb.AuditFilesResponse, error) {
	if req.InheritFrom == 0 {
		if req.Final {
			defer h.n.support.Run(h.watchSeal) // HandOver seals the log first
		}
		return h.n.audit.HandOver(ctx, req)
	}
	ctx, cancel := context.WithTimeout(ctx, auditCopyTimeout)
	defer cancel()
	err := h.copyHere(ctx, ids.NodeID(req.InheritFrom), req.Final)
	if errors.Is(err, control.ErrAuditUnreadable) {
		return nil, status.Error(auditUnreadableCode, err.Error())
	}
	return &pontoonpb.AuditFilesResponse{}, err
}

// watchSeal returns once the audit log is open again.
func (h auditHandover) watchSeal(ctx context.Context) {
	for clock.Sleep(ctx, unsealPoll) {
		if h.unseal(ctx) {
			return
		}
	}
}

// unseal opens a sealed audit log if the node's decommission was canceled. It reports whether the log is open.
func (h auditHandover) unseal(ctx context.Context) (open bool) {
	stays := func(m placement.NodeInfo) bool {
		return m.ID == h.n.id.Node && m.State < pontoonpb.NodeState_NODE_LEAVING
	}
	return h.n.audit.Unseal(func() bool {
		nodes, err := h.n.client.CurrentNodes(ctx)
		return err == nil && slices.ContainsFunc(nodes, stays)
	})
}
