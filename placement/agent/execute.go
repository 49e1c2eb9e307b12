package agent

import (
	"context"
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/control"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Execute sends a rebalancing step to the leader of its range.
func (a *Agent) Execute(
	ctx context.Context, s balancer.Step, d *ids.Descriptor,
) (_ []*ids.Descriptor, err error) {
	if d == nil {
		return nil, &ids.WrongRangeError{Range: s.Range}
	}
	a.client.Learn(d) // the leader rejects a step that is routed by an older generation
	var reply *pontoonpb.ChangeReply
	switch s.Kind {
	case balancer.Split:
		reply, err = a.splitAtAll(ctx, s.Generation, append([][]byte{s.Key}, s.MoreKeys...))
	case balancer.Merge:
		merged, err := a.mergeAt(ctx, d.Span.Start, &s)
		if err != nil {
			return nil, err
		}
		return []*ids.Descriptor{merged}, nil
	case balancer.TransferLeader:
		transfer := &pontoonpb.TransferRequest{Key: d.Span.Start, To: uint64(s.Node)}
		reply, err = a.client.ChangeRange(ctx, d.Span.Start, transfer)
	case balancer.AddLearner, balancer.Promote, balancer.RemoveReplica:
		reply, err = a.client.ChangeRange(ctx, d.Span.Start, control.ReplicaRequest(s))
	default:
		return nil, fmt.Errorf("unsupported step kind %v", s.Kind)
	}
	if err != nil {
		return nil, err
	}
	// The step ends only when the directory has its result. Otherwise the planner would repeat it.
	ds := wire.DescriptorsFromProto(reply.Ranges)
	for _, d := range ds {
		a.updateDirectory(ctx, d)
	}
	return ds, nil
}

// Split splits the range that holds a key at this key. keep means that placement does not merge the two
// ranges again.
func (a *Agent) Split(ctx context.Context, key []byte, keep bool) (*pontoonpb.ChangeReply, error) {
	d, err := a.client.RangeOf(ctx, key)
	if err != nil {
		return nil, err
	}
	reply, err := a.splitRange(ctx, d.Generation, key, keep)
	if status.Code(err) == codes.FailedPrecondition {
		// A node without a replica may have cached an older generation. The rejection has updated the cache.
		if now, lookupErr := a.client.RangeOf(ctx, key); lookupErr == nil && now.Generation != d.Generation {
			return a.splitRange(ctx, now.Generation, key, keep)
		}
	}
	return reply, err
}

// splitAtAll splits a range at sorted keys, and returns all pieces. It starts with the last key, so that each split goes
// to the same leader. If one fails, the earlier ones remain, and their leaders report them.
func (a *Agent) splitAtAll(ctx context.Context, g ids.Generation, keys [][]byte) (*pontoonpb.ChangeReply, error) {
	pieces := make([]*pontoonpb.Descriptor, 1)
	for _, key := range slices.Backward(keys) {
		reply, err := a.splitRange(ctx, g, key, false)
		if err != nil || len(reply.Ranges) != 2 {
			return reply, err
		}
		a.client.Learn(wire.DescriptorsFromProto(reply.Ranges)...)
		pieces, g = slices.Concat(reply.Ranges, pieces[1:]), ids.Generation(reply.Ranges[0].Generation)
	}
	return &pontoonpb.ChangeReply{Ranges: pieces}, nil
}

// splitRange is Split for a range in a known generation.
func (a *Agent) splitRange(
	ctx context.Context, g ids.Generation, key []byte, keep bool,
) (*pontoonpb.ChangeReply, error) {
	id, err := a.placement.AllocateRanges(ctx, 1)
	if err != nil {
		return nil, err
	}
	return a.client.ChangeRange(ctx, key, &pontoonpb.SplitRequest{
		Generation: uint64(g), Key: key, NewRange: uint64(id), Keep: keep,
	})
}
