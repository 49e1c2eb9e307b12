package agent

import (
	"context"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// AskInForce is InForce, but asks the placement leader if the node has just started and no report was answered yet.
func (a *Agent) AskInForce(ctx context.Context, feature string) bool {
	if a.features.Load() == nil {
		ctx, cancel := context.WithTimeout(ctx, reportEvery)
		defer cancel()
		if reply, err := a.placement.Report(ctx, &pontoonpb.NodeReport{}); err == nil { // the leader stores no report without a node
			a.features.CompareAndSwap(nil, &reply.Features)
		}
	}
	return a.InForce(feature)
}
