// Package compactor compacts a cluster automatically, as etcd does. Every node records how revisions advance,
// but only the sequencer's node compacts. So a node that takes over the sequencer knows the past already.
package compactor

import (
	"context"
	"errors"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
)

// Sequencer is what a node knows of the sequencer. *placement.Client implements it.
type Sequencer interface {
	Known() uint64 // the epoch
	Current() ids.Revision
	Floor() ids.Revision
	SequencerNode() ids.NodeID
}

// Config is the policy of a Compactor, and the parts of the node that it uses.
type Config struct {
	Policy
	Node      ids.NodeID
	Sequencer Sequencer
	Compact   func(context.Context, ids.Revision) error
	Logger    *zap.Logger
}

// Compactor is the automatic compaction of one node.
type Compactor struct {
	cfg  Config
	past past
	done ids.Revision // of the last compaction
}

// New returns a compactor that does not run yet.
func New(cfg Config) *Compactor { return &Compactor{cfg: cfg, past: past{a: cfg.Policy}} }

// Run compacts the cluster while this node is the sequencer's, until ctx ends.
func (c *Compactor) Run(ctx context.Context) {
	for clock.Sleep(ctx, c.cfg.interval()) {
		c.step(ctx)
	}
}

func (c *Compactor) step(ctx context.Context) {
	seq := c.cfg.Sequencer
	rev := c.past.look(time.Now(), seq.Known(), seq.Current())
	if rev <= max(c.done, seq.Floor(), 1) || seq.SequencerNode() != c.cfg.Node {
		return
	}
	attempt, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	switch err := c.cfg.Compact(attempt, rev); {
	case err == nil || errors.Is(err, rpctypes.ErrGRPCCompacted):
		c.done, c.past.last = rev, time.Now()
		c.cfg.Logger.Info("compacted by itself", zap.Int64("revision", int64(rev)))
	case ctx.Err() == nil:
		c.cfg.Logger.Warn("the automatic compaction failed; it is tried again",
			zap.Int64("revision", int64(rev)), zap.Error(err))
	}
}
