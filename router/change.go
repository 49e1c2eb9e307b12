package router

import (
	"context"
	"errors"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/request"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// ChangeRange asks the leader of the range that holds an addressed key to change the range. req is a
// *pontoonpb.SplitRequest, ChangeReplicasRequest, TransferRequest or CheckRequest, or a step of a merge: a
// FreezeRequest, AbsorbRequest, RefuseRequest or ThawRequest.
//
// A change names the generation of the range that it is meant for. So a caller that does not know the outcome
// can look at the range and ask again.
//
// Errors: a gRPC status that says why the change is not possible (now), ids.AmbiguousError, or ctx's.
func (c *Client) ChangeRange(
	ctx context.Context, key []byte, req proto.Message,
) (*pontoonpb.ChangeReply, error) {
	reply := &pontoonpb.ChangeReply{}
	err := c.Step(ctx, key, request.For(req).Call, req, reply, false)
	if wrong, ok := errors.AsType[*ids.WrongRangeError](err); ok { // the error has brought the current descriptor
		return nil, status.Errorf(codes.FailedPrecondition,
			"pontoon: range %d has changed: check it and retry", wrong.Range)
	}
	if err != nil {
		return nil, err
	}
	for _, m := range reply.Ranges {
		c.Learn(wire.DescriptorFromProto(m))
	}
	return reply, nil
}

// RangeOf returns the range that holds an addressed key, as far as this node knows.
func (c *Client) RangeOf(ctx context.Context, key []byte) (*ids.Descriptor, error) {
	r, err := c.resolver.route(ctx, key)
	if err != nil {
		return nil, err
	}
	return r.desc, nil
}

// LedRange is RangeOf as the range's leader knows it. It waits until a leader serves.
func (c *Client) LedRange(ctx context.Context, key []byte) (*ids.Descriptor, error) {
	to := target{client: c}
	err := Retry(ctx, to.idempotent, func(attempt int) error {
		if err := to.find(ctx, key, attempt); err != nil {
			return err
		}
		_, err := c.confirms.join(to.route.desc.ID, to.route.desc.Generation, to.node).wait(ctx)
		return err
	})
	if err != nil {
		return nil, err
	}
	return to.route.desc, nil
}

// RangeBefore returns the range that holds the keys right before an addressed key, as far as this node knows.
// That may be the range of the key itself.
func (c *Client) RangeBefore(ctx context.Context, key []byte) (*ids.Descriptor, error) {
	if r := c.cache.before(key); r != nil {
		return r.desc, nil
	}
	if err := c.resolver.resolve(ctx, ids.Span{Start: key, End: key}); err != nil {
		return nil, err
	}
	if r := c.cache.before(key); r != nil {
		return r.desc, nil
	}
	return nil, ErrNoRoute
}
