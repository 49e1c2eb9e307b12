package placement

import (
	"context"
	"errors"

	"github.com/pontoon-kv/pontoon/internal/revision/decider"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/control"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// withDeps adds the dependencies that a test does not care about.
func withDeps(cfg Config) Config {
	cfg.OnMembership = func() {}
	cfg.Unforgotten = func(decider.Unforgotten) {}
	cfg.Control.Executor = noRanges{}
	cfg.Control.Seen = func(ids.NodeID) bool { return false }
	cfg.Control.InheritAudit = func(context.Context, control.AuditCopy) error { return nil }
	return cfg
}

type noRanges struct{}

func (noRanges) Execute(context.Context, balancer.Step, *ids.Descriptor) ([]*ids.Descriptor, error) {
	return nil, errors.New("the test has no ranges")
}

func b2i(b bool) int {
	if b {
		return 1
	}
	return 0
}
