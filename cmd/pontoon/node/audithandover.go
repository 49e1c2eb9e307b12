package node

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// auditChunkTimeout limits one request for a part of an audit file.
const auditChunkTimeout = 10 * time.Second

// auditHandover is both ends of transport.MethodAuditFiles.
type auditHandover struct{ n *Node }

// inherit copies the audit files of a node that is about to be removed.
func (h auditHandover) inherit(ctx context.Context, from ids.NodeID) error {
	n := h.n
	err := n.audit.Inherit(ctx, func(ctx context.Context, r *pontoonpb.AuditFilesRequest) (*pontoonpb.AuditFilesResponse, error) {
		payload, err := proto.Marshal(r)
		if err != nil {
			return nil, err
		}
		ctx, cancel := context.WithTimeout(ctx, auditChunkTimeout)
		defer cancel()
		payload, err = transport.Call(ctx, n.net, from, transport.MethodAuditFiles, payload)
		if err != nil {
			return nil, err
		}
		resp := &pontoonpb.AuditFilesResponse{}
		return resp, proto.Unmarshal(payload, resp)
	})
	if status.Code(err) == codes.Unimplemented {
		n.log.Warn("a node of 0.8.0 cannot hand over its audit files; they remain only in its data directory",
			zap.String("node", n.nameOf(from)))
		return nil
	}
	return err
}

func (h auditHandover) handle(_ ids.NodeID, payload []byte, reply func([]byte, error)) {
	req := &pontoonpb.AuditFilesRequest{}
	if err := proto.Unmarshal(payload, req); err != nil {
		reply(nil, status.Errorf(codes.InvalidArgument, "malformed request for audit files: %v", err))
		return
	}
	started := h.n.support.Run(func(ctx context.Context) {
		resp, err := h.n.audit.HandOver(ctx, req)
		if err != nil {
			reply(nil, err)
			return
		}
		reply(proto.Marshal(resp))
	})
	if !started {
		reply(nil, &ids.UnavailableError{Reason: "the node is stopping"})
	}
}
