package admin

import (
	"bytes"
	"context"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/observe/heat"
	"github.com/pontoon-kv/pontoon/internal/text/keynames"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// heatBytesMax bounds the answers of all nodes about heat together.
const heatBytesMax = 8 << 20

// Heat implements pontoonpb.AdminServer. It asks all nodes at once, because each has counted the requests
// that its replicas served.
func (s *Service) Heat(
	parent context.Context, r *pontoonpb.HeatRequest,
) (*pontoonpb.HeatResponse, error) {
	r, err := heat.Complete(r, s.deps.Wall.Now().Unix())
	if err != nil {
		return nil, status.Errorf(codes.InvalidArgument, "pontoon: %v", err)
	}
	select { // the nodes' responses take memory, so requests are served one at a time
	case s.tables <- struct{}{}:
		defer func() { <-s.tables }()
	case <-parent.Done():
		return nil, status.FromContextError(parent.Err()).Err()
	}
	members, err := s.membersToAsk(parent, ids.NodeID(r.Node))
	if err != nil {
		return nil, err
	}
	nodes, failed := s.askHeat(parent, members, r)
	out := heat.Merge(r, nodes)
	if r.Prefixes > 0 {
		out = &pontoonpb.HeatResponse{Prefixes: heat.Busiest(out, heat.Prefix(heat.Keys(r)), 0, int(r.Prefixes))}
	} else {
		s.describeRows(parent, r, out.Rows)
	}
	out.Errors = s.unanswered(parent, failed)
	return out, nil
}

// askHeat returns the answers of nodes, and why others did not answer.
func (s *Service) askHeat(
	ctx context.Context, members []Member, r *pontoonpb.HeatRequest,
) (nodes []*pontoonpb.HeatNode, failed map[ids.NodeID]error) {
	ctx, cancel := context.WithTimeout(ctx, nodeTimeout)
	defer cancel()
	failed = s.askAll(ctx, members, &pontoonpb.NodeStatusRequest{Heat: r},
		func(_ *Member, resp *pontoonpb.NodeStatusResponse) error {
			if resp.Heat == nil {
				return status.Error(codes.InvalidArgument, "invalid heat request")
			}
			nodes = append(nodes, resp.Heat)
			return nil
		})
	return nodes, failed
}

// nodeHeat returns what this node has counted, or nil if it does not know such counts.
func (s *Service) nodeHeat(ctx context.Context, r *pontoonpb.HeatRequest) *pontoonpb.HeatNode {
	r, err := heat.Complete(r, s.deps.Wall.Now().Unix())
	if err != nil {
		return nil
	}
	members, _ := s.deps.Cluster.Members(ctx, false) // served from memory, without a quorum
	return s.deps.Heat.Answer(r, heatBytesMax/max(len(members), 1))
}

// describeRows says in words which keys the rows have, and which ranges hold them now.
func (s *Service) describeRows(ctx context.Context, r *pontoonpb.HeatRequest, rows []*pontoonpb.HeatRow) {
	_, end := heat.Keys(r)
	for i, row := range rows {
		next := []byte(end)
		if i+1 < len(rows) {
			next = rows[i+1].Start
		} else if end == "" {
			next = []byte{0} // etcd's range end for "no upper bound"
		}
		row.What = keynames.Of(row.Start, next)
	}
	ds, _ := s.deps.Directory.Descriptors(ctx) // without the directory, the table is still good
	for _, d := range ds {
		i, _ := slices.BinarySearchFunc(rows, d.Span.Start, func(row *pontoonpb.HeatRow, start []byte) int {
			return bytes.Compare(ids.UserKey(row.Start), start)
		})
		for ; i < len(rows) && d.Span.Contains(ids.UserKey(rows[i].Start)); i++ {
			rows[i].RangeId = uint64(d.ID)
		}
	}
}
