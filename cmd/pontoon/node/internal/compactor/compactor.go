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
	Store     Store
	Logger    *zap.Logger
}

// Compactor is the automatic compaction of one node.
type Compactor struct {
	cfg  Config
	past past
	done ids.Revision // of the last compaction
}

// New returns a compactor that does not run yet. The replicas in the store must not run yet either.
func New(cfg Config) *Compactor {
	c := &Compactor{cfg: cfg, past: past{a: cfg.Policy}}
	if cfg.Revisions > 0 {
		if err := c.load(); err != nil {
			cfg.Logger.Warn("failed to read the record of skipped revisions: counting from now", zap.Error(err))
		}
	}
	return c
}

// samplePeriod is how often the revision is noted in revision mode. The revisions between a sequencer failure
// and the samples around it do not count, so that many more are kept.
const samplePeriod = time.Second

// Run compacts the cluster while this node is the sequencer's, until ctx ends.
func (c *Compactor) Run(ctx context.Context) {
	if c.cfg.Revisions == 0 {
		for clock.Sleep(ctx, c.cfg.interval()) {
			c.step(ctx)
		}
		return
	}
	due := time.Now().Add(c.cfg.interval())
	for clock.Sleep(ctx, samplePeriod) {
		if c.sample() && !time.Now().Before(due) {
			due = time.Now().Add(c.cfg.interval())
			c.step(ctx)
		}
	}
}

// sample notes the current revision, and saves the record if the epoch is new. It returns false if the
// sequencer has not answered yet.
func (c *Compactor) sample() bool {
	seq := c.cfg.Sequencer
	rev, epoch := seq.Current(), seq.Known()
	if rev == 0 || epoch == 0 {
		return false
	}
	known := len(c.past.seen) > 0 && c.past.seen[len(c.past.seen)-1].epoch == epoch
	c.past.note(sighting{epoch: epoch, rev: rev})
	if !known {
		if err := c.save(); err != nil {
			c.cfg.Logger.Warn("failed to save the record of skipped revisions", zap.Error(err))
		}
	}
	return true
}

func (c *Compactor) step(ctx context.Context) {
	seq := c.cfg.Sequencer
	// The revision is read first: with the epoch of before a failover, it would hide the gap.
	current := seq.Current()
	rev := c.past.look(time.Now(), seq.Known(), current)
	if rev <= max(c.done, seq.Floor(), 1) || seq.SequencerNode() != c.cfg.Node {
		return
	}
	attempt, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	switch err := c.cfg.Compact(attempt, rev); {
	case err == nil || errors.Is(err, rpctypes.ErrGRPCCompacted):
		c.done, c.past.last = rev, time.Now()
		c.cfg.Logger.Info("completed automatic compaction", zap.Int64("revision", int64(rev)))
	case ctx.Err() == nil:
		c.cfg.Logger.Warn("automatic compaction failed; will retry",
			zap.Int64("revision", int64(rev)), zap.Error(err))
	}
}
