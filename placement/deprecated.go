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

// Nodes is StaleNodes.
//
// Deprecated: use CurrentNodes, or StaleNodes if the caller must work without a quorum.
func (c *Client) Nodes(ctx context.Context) ([]NodeInfo, error) { return c.StaleNodes(ctx) }

// Settings is StaleSettings.
//
// Deprecated: use CurrentSettings, or StaleSettings if the caller must work without a quorum.
func (c *Client) Settings(ctx context.Context) (map[string][]byte, error) {
	return c.StaleSettings(ctx)
}

// Directory is StaleDirectory.
//
// Deprecated: use CurrentDirectory, or StaleDirectory if the caller must work without a quorum.
func (c *Client) Directory(ctx context.Context) ([]*ids.Descriptor, error) {
	return c.StaleDirectory(ctx)
}
