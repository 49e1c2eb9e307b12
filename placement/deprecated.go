package placement

import (
	"context"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Carrier executes steps and returns the descriptors that they produce.
//
// Deprecated: use Executor.
type Carrier interface {
	Carry(ctx context.Context, s balancer.Step, d *ids.Descriptor) ([]*ids.Descriptor, error)
}

// carrierExecutor adapts Config.Carrier to Config.Executor.
type carrierExecutor struct{ Carrier }

func (c carrierExecutor) Execute(ctx context.Context, s balancer.Step, d *ids.Descriptor) ([]*ids.Descriptor, error) {
	return c.Carry(ctx, s, d)
}
