package admin

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/router"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Process is the process that a node runs in, as its developers see it.
type Process interface {
	// Log returns the log level. If r names a level, that is the level from now on, for some time.
	Log(r *pontoonpb.NodeLogRequest) (*pontoonpb.NodeLogResponse, error)
	// Parts lists what Part knows.
	Parts() []*pontoonpb.DebugPart
	// Part returns a part of what `pontoon debug bundle` collects. It may take some seconds.
	Part(ctx context.Context, name string) ([]byte, error)
}

// partTimeout is how long a node may take for a part of a debug bundle. One of them measures for 5 s.
const partTimeout = 20 * time.Second

// NodeLog implements pontoonpb.AdminServer.
func (s *Service) NodeLog(
	ctx context.Context, r *pontoonpb.NodeLogRequest,
) (*pontoonpb.NodeLogResponse, error) {
	if r.Level != "" && r.ForMs <= 0 {
		return nil, status.Error(codes.InvalidArgument, "pontoon: missing duration: set for_ms")
	}
	resp, err := s.askOne(ctx, ids.NodeID(r.Node), nodeTimeout, &pontoonpb.NodeStatusRequest{Log: r})
	return resp.GetLog(), err
}

// NodeDebug implements pontoonpb.AdminServer.
func (s *Service) NodeDebug(
	ctx context.Context, r *pontoonpb.NodeDebugRequest,
) (*pontoonpb.NodeDebugResponse, error) {
	resp, err := s.askOne(ctx, ids.NodeID(r.Node), partTimeout, &pontoonpb.NodeStatusRequest{Debug: r})
	return resp.GetDebug(), err
}

// askOne asks one node, and waits for its answer. Node 0 is this one.
func (s *Service) askOne(
	ctx context.Context, node ids.NodeID, timeout time.Duration, req *pontoonpb.NodeStatusRequest,
) (*pontoonpb.NodeStatusResponse, error) {
	if node == 0 {
		node = s.deps.Node
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	type reply struct {
		resp *pontoonpb.NodeStatusResponse
		err  error
	}
	got := make(chan reply, 1)
	done := func(resp *pontoonpb.NodeStatusResponse, err error) { got <- reply{resp, err} }
	s.AskNode(ctx, node, req, done)
	r := reply{err: context.DeadlineExceeded}
	select {
	case r = <-got:
	case <-ctx.Done():
	}
	switch {
	case router.IsStatus(r.err) && r.err != nil:
		return nil, r.err
	case r.err != nil:
		name, why := s.NodeName(ctx, node), whyNoAnswer(r.err)
		return nil, status.Errorf(codes.Unavailable, "pontoon: node %s %s", name, why)
	case r.resp.Refused != "":
		return nil, status.Error(codes.FailedPrecondition, "pontoon: "+r.resp.Refused)
	}
	return r.resp, nil
}

// nodeProcess answers questions about the process of this node.
func (s *Service) nodeProcess(
	ctx context.Context, req *pontoonpb.NodeStatusRequest,
) *pontoonpb.NodeStatusResponse {
	out := &pontoonpb.NodeStatusResponse{Node: uint64(s.deps.Node)}
	p := s.deps.Process
	var err error
	switch {
	case req.Log != nil:
		out.Log, err = p.Log(req.Log)
	case req.Debug.Part == "":
		out.Debug = &pontoonpb.NodeDebugResponse{Parts: p.Parts()}
	default:
		ctx, cancel := context.WithTimeout(ctx, partTimeout)
		defer cancel()
		out.Debug = &pontoonpb.NodeDebugResponse{}
		out.Debug.Data, err = p.Part(ctx, req.Debug.Part)
	}
	if err != nil {
		out.Refused = err.Error()
	}
	return out
}
