package placement

import (
	"context"

	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/control"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

// Overview returns the overview of the cluster from the placement leader's memory.
func (c *Client) Overview(ctx context.Context) (*pontoonpb.OverviewResponse, error) {
	out := &pontoonpb.OverviewResponse{}
	return out, c.show(ctx, &pontoonpb.PlacementCall{Kind: &pontoonpb.PlacementCall_Overview{}}, out)
}

// Ranges returns a page of the ranges from the placement leader's memory.
func (c *Client) Ranges(ctx context.Context, q *pontoonpb.RangesRequest) (*pontoonpb.RangesResponse, error) {
	out := &pontoonpb.RangesResponse{}
	req, err := proto.Marshal(q)
	if err != nil {
		return nil, err
	}
	return out, c.show(ctx, &pontoonpb.PlacementCall{Kind: &pontoonpb.PlacementCall_Ranges{Ranges: req}}, out)
}

func (c *Client) show(ctx context.Context, call *pontoonpb.PlacementCall, out proto.Message) error {
	r, err := c.call(ctx, call, true)
	if err != nil {
		return err
	}
	return proto.Unmarshal(r.GetShown(), out)
}

// PinnedLeaders returns the spans whose leaders an operator has pinned to this node.
func (c *Client) PinnedLeaders(ctx context.Context) (spans []ids.Span, err error) {
	r, err := c.query(ctx, &pontoonpb.BookQuery{Jobs: true})
	for _, m := range r.GetJobs() {
		if j := catalog.JobFromProto(m); j.Kind == catalog.JobPinLeader && j.To == c.cfg.Node && control.PinHolds(j, c.cfg.Wall.Now()) {
			spans = append(spans, j.Span())
		}
	}
	return spans, err
}
