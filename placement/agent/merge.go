package agent

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

const (
	// mergeTimeout bounds the duration of a merge. After that it is given up.
	mergeTimeout = time.Second
	// probeTimeout is how long a replica may take to sync and respond before a rebalancing step merges its range. The
	// range stays frozen for up to three such rounds, which is too long for a merge that nobody has asked for.
	probeTimeout = mergeTimeout / 4
	// concludeTimeout bounds one attempt to find out the outcome of a merge.
	concludeTimeout = 2 * time.Second
	concludePause   = 20 * time.Millisecond
)

// merge is one attempt to merge two ranges. rangegroup/merge.go explains the protocol.
type merge struct {
	ids.Merge
	boundary []byte // where the right range starts
	right    ids.RangeID
	frozen   ids.Generation // generation of the right range, once it is frozen
}

// Merge merges the range that holds a key with its right neighbour. The result keeps the id of the left
// range. Both must have their replicas on the same nodes. Requests wait for some milliseconds meanwhile.
// With a slow replica they wait for up to a second. If one needs even longer to respond, Merge fails without freezing the
// range. After an error the call may be repeated: either nothing has changed by then, or the merge will take effect soon.
func (a *Agent) Merge(ctx context.Context, key []byte) (*ids.Descriptor, error) {
	return a.mergeAt(ctx, key, nil)
}

// mergeAt implements Merge. If s is not nil, the merge is that rebalancing step, and the ranges must be those for which
// it was planned.
func (a *Agent) mergeAt(ctx context.Context, at []byte, s *balancer.Step) (*ids.Descriptor, error) {
	within, cancel := context.WithTimeout(ctx, mergeTimeout)
	defer cancel()
	// The descriptors come from the ranges' leaders, so that the right range is not frozen for a merge that
	// cannot succeed.
	left, err := a.client.LedRange(within, at)
	if err != nil {
		return nil, status.Errorf(codes.Unavailable,
			"pontoon: the range cannot be merged now: %v", err)
	}
	if bytes.Equal(left.Span.End, ids.UserSpace.End) || bytes.Equal(left.Span.End, ids.SystemSpan.End) {
		return nil, status.Errorf(codes.FailedPrecondition,
			"pontoon: %v is the last range: it has no right neighbour", left)
	}
	right, err := a.client.LedRange(within, left.Span.End)
	if err != nil {
		return nil, status.Errorf(codes.Unavailable,
			"pontoon: the neighbour of %v cannot be merged now: %v", left, err)
	}
	if s != nil && !plannedFor(s, left, right) {
		return nil, status.Errorf(codes.FailedPrecondition,
			"pontoon: %v and %v have changed since their merge was planned", left, right)
	}
	if err := rangegroup.Mergeable(left, right); err != nil {
		return nil, err
	}
	patience := probeTimeout
	if s == nil { // an operator accepts the pause, so only a merge that cannot succeed is refused
		patience = mergeTimeout
	}
	if err := a.probeReplicas(ctx, right, patience); err != nil {
		return nil, status.Errorf(codes.Unavailable,
			"pontoon: range %d cannot be merged now: %v; check that node's disk and network", right.ID, err)
	}
	within, cancel = context.WithTimeout(ctx, mergeTimeout) // the probe must not use up the time of the merge
	defer cancel()
	m := merge{
		Left: left.ID, Generation: left.Generation, boundary: right.Span.Start,
		right: right.ID, frozen: right.Generation + 1,
	}
	reply, err := a.client.ChangeRange(within, m.boundary, &pontoonpb.FreezeRequest{
		Generation: uint64(right.Generation), Left: wire.DescriptorToProto(left),
	})
	if _, refused := status.FromError(err); err != nil && refused {
		return nil, err
	}
	if err == nil {
		if err = a.awaitDurable(within, wire.DescriptorFromProto(reply.Ranges[0]), reply.Index); err == nil {
			reply, err = a.client.ChangeRange(within, left.Span.Start, &pontoonpb.AbsorbRequest{
				Generation: uint64(left.Generation), Right: reply.Ranges[0], Index: reply.Index,
				MaxRevision: reply.MaxRevision, GcFloor: reply.GcFloor,
			})
		}
		if err == nil {
			return wire.DescriptorFromProto(reply.Ranges[0]), nil
		}
	}
	// Conclude the merge even if the caller's context has ended: no other node knows yet that the right range can be
	// unfrozen.
	conclude, end := context.WithTimeout(context.WithoutCancel(ctx), concludeTimeout)
	defer end()
	both, serr := a.concludeMerge(conclude, m)
	switch {
	case serr != nil: // the nodes with replicas of the frozen range will conclude the merge later
		return nil, errors.Join(err, serr)
	case both == nil:
		return nil, status.Errorf(codes.Unavailable,
			"pontoon: %v was not merged into %v: %v", right, left, err)
	}
	return both, nil
}

// plannedFor reports whether a step to merge was planned for these ranges in their present generations.
func plannedFor(s *balancer.Step, left, right *ids.Descriptor) bool {
	return left.ID == s.Range && left.Generation == s.Generation &&
		right.ID == s.Other && right.Generation == s.OtherGeneration
}

// probeReplicas asks each replica for the confirmation that a merge needs, while the range still serves. It fails if
// one takes longer than timeout.
func (a *Agent) probeReplicas(ctx context.Context, right *ids.Descriptor, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return a.awaitDurable(ctx, right, 0)
}

// awaitDurable returns when each replica of a range has confirmed that it has applied the log up to an index, and has
// synced its disk.
func (a *Agent) awaitDurable(ctx context.Context, right *ids.Descriptor, index uint64) error {
	op := &pontoonpb.AwaitFrozenRequest{Index: index}
	request, err := proto.Marshal(op)
	if err != nil {
		return err
	}
	call, err := proto.Marshal(&pontoonpb.RangeCall{
		RangeId: uint64(right.ID), Kind: pontoonpb.RangeCall_AWAIT_FROZEN, Request: request,
	})
	if err != nil {
		return err
	}
	answers := make([]chan error, len(right.Replicas))
	for i, r := range right.Replicas {
		answers[i] = make(chan error, 1)
		answer := func(err error) { answers[i] <- err }
		if r.Node == a.node {
			a.ranges.AwaitFrozen(right.ID, op, answer)
		} else {
			reply := func(_ []byte, err error) { answer(err) }
			a.deps.Transport.Go(ctx, r.Node, transport.MethodRange, call, reply)
		}
	}
	for i, r := range right.Replicas {
		select {
		case err = <-answers[i]:
		case <-ctx.Done():
			err = ctx.Err()
		}
		if err != nil {
			return fmt.Errorf("the replica on node %v is slow or unavailable: %w", r.Node, err)
		}
	}
	return nil
}

// concludeMerge finds out the outcome of a merge. If the merge has not happened, the left range will refuse
// it from now on, and the right range serves again. If it has happened, concludeMerge returns the range that
// holds the keys before the boundary.
func (a *Agent) concludeMerge(ctx context.Context, m merge) (both *ids.Descriptor, err error) {
	for {
		var left *ids.Descriptor
		var reply *pontoonpb.ChangeReply
		if left, err = a.client.RangeBefore(ctx, m.boundary); err == nil {
			reply, err = a.client.ChangeRange(ctx, left.Span.Start, &pontoonpb.RefuseRequest{
				Generation: uint64(m.Generation), Boundary: m.boundary,
			})
		}
		switch {
		case err != nil:
			if !clock.Sleep(ctx, concludePause) {
				return nil, err
			}
			continue
		case reply.Absorbed:
			return wire.DescriptorFromProto(reply.Ranges[0]), a.ranges.Absorbed(m.right, m.Merge)
		}
		_, err = a.client.ChangeRange(ctx, m.boundary, &pontoonpb.ThawRequest{
			Generation: uint64(m.frozen),
			Merge:      &pontoonpb.Merge{Left: uint64(m.Left), Generation: uint64(m.Generation)},
		})
		if status.Code(err) == codes.FailedPrecondition {
			err = nil // another node has thawed it already
		}
		return nil, err
	}
}

// Frozen is called when a range with a replica here has been frozen for long.
func (a *Agent) Frozen(d *ids.Descriptor) { a.frozen.add(d) }

// runMerges finds out the outcome of merges whose coordinator is silent.
func (a *Agent) runMerges(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-a.frozen.kick:
		}
		var all sync.WaitGroup
		for _, d := range a.frozen.take() {
			all.Go(func() {
				attempt, cancel := context.WithTimeout(ctx, concludeTimeout)
				defer cancel()
				both, err := a.concludeMerge(attempt, merge{
					Merge: *d.Frozen, boundary: d.Span.Start, right: d.ID, frozen: d.Generation,
				})
				a.log.Info("a range has been frozen for too long",
					zap.Stringer("range", d), zap.Bool("absorbed", both != nil), zap.Error(err))
			})
		}
		all.Wait()
	}
}
