package placement

import (
	"context"

	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// RequireFeatures returns an error unless the cluster has enabled some features, whichever release leads it.
func (c *Client) RequireFeatures(ctx context.Context, features ...string) error {
	if len(features) == 0 {
		return nil
	}
	// The leader of every release lists the enabled features in its reply to a report, and stores none without a node.
	reply, err := c.Report(ctx, &pontoonpb.NodeReport{})
	if err != nil {
		return err
	}
	return catalog.Check(features, reply.GetFeatures())
}

// HasFeature reports whether the cluster has enabled a feature.
func (c *Client) HasFeature(ctx context.Context, feature string) (bool, error) {
	err := c.RequireFeatures(ctx, feature)
	if status.Code(err) == codes.FailedPrecondition {
		return false, nil
	}
	return err == nil, err
}

// FinishUpgrade enables the features of this release. From then on, no node of an older release can rejoin. It fails
// (FailedPrecondition) if a node is unreachable, runs an older release, or lacks disk space.
func (c *Client) FinishUpgrade(ctx context.Context) error {
	call := &pontoonpb.PlacementCall{Kind: &pontoonpb.PlacementCall_FinishUpgrade{FinishUpgrade: &pontoonpb.FinishUpgrade{}}}
	if _, err := c.call(ctx, call, true); err != nil {
		return err
	}
	err := c.RequireFeatures(ctx, catalog.Features()...)
	if status.Code(err) == codes.FailedPrecondition { // the leader knows only its own features, and has reported success
		return status.Error(codes.FailedPrecondition, "pontoon: the placement leader runs an older release: upgrade all nodes first")
	}
	return err
}
