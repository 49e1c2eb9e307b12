package placement

import (
	"context"
	"errors"

	"github.com/pontoon-kv/pontoon/internal/revision/decider"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// withDeps adds the dependencies that a test does not care about.
func withDeps(cfg Config) Config {
	if cfg.Transport == nil {
		cfg.Transport = allAlive{}
	}
	if cfg.Executor == nil {
		cfg.Executor = executorFunc(func(balancer.Step) error { return errors.New("the test has no ranges") })
	}
	cfg.Seen = func(ids.NodeID) bool { return false }
	cfg.OnMembership = func() {}
	cfg.Unforgotten = func(decider.Unforgotten) {}
	cfg.InheritAudit = func(context.Context, AuditCopy) error { return nil }
	return cfg
}

// allAlive is the transport of a Service that sends nothing. Only reports decide which nodes are live.
type allAlive struct{ transport.Transport }

func (allAlive) Alive(ids.NodeID) bool { return true }
