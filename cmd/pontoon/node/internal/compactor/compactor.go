// Package compactor compacts a cluster automatically, as etcd does. Only the sequencer's node compacts. But every node records
// how revisions advance, whatever the retention is, so the past is known after a failover and after a change of the retention.
//
// The retention may change at any time, and this node may have a stale copy of it. So a compaction is conditional on the
// setting that it was computed from.
package compactor

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
)

// Placement is the part of *placement.Client that a Compactor uses.
type Placement interface {
	// CurrentInEpoch returns the current revision, and the sequencer's epoch that it belongs to.
	CurrentInEpoch() (ids.Revision, uint64)
	Floor() ids.Revision
	SequencerNode() ids.NodeID
	FollowSettings(prefixes ...string) func(context.Context) (map[string][]byte, error)
	CompactByRetention(ctx context.Context, rev ids.Revision, read map[string][]byte) error
}

// Config has the parts of the node that a Compactor uses.
type Config struct {
	Flags     setting.RetentionPolicy // applies until the retention is set
	Node      ids.NodeID
	Placement Placement
	Store     Store
	Logger    *zap.Logger
}

// Compactor is the automatic compaction of one node.
type Compactor struct {
	cfg      Config
	settings func(context.Context) (map[string][]byte, error)
	past     past
	saved    time.Time    // when past was last saved
	last     time.Time    // of this process's last compaction, or else of its start
	done     ids.Revision // of that compaction
	off      atomic.Bool
}

// New returns a compactor that does not run yet. The replicas in the store must not run yet either.
func New(cfg Config) *Compactor {
	c := &Compactor{cfg: cfg, settings: cfg.Placement.FollowSettings(setting.Retention), last: time.Now()}
	if err := c.load(); err != nil {
		cfg.Logger.Warn("failed to read the record of past revisions: counting from now", zap.Error(err))
	}
	return c
}

// Off reports whether this is the sequencer's node, and has found that automatic compaction is off.
func (c *Compactor) Off() bool { return c.off.Load() }

const (
	// sampleEvery is how often the revision is noted. The revisions between a sequencer failure and the samples around it do
	// not count, so that many more are kept.
	sampleEvery = time.Second
	// saveEvery limits how much of the history's age a restart forgets.
	saveEvery = time.Hour
)

// Run compacts the cluster while this node is the sequencer's, until ctx ends.
func (c *Compactor) Run(ctx context.Context) {
	for clock.Rest(ctx, sampleEvery) {
		if !c.sample() {
			continue
		}
		if err := c.compact(ctx); err != nil && ctx.Err() == nil {
			c.cfg.Logger.Warn("automatic compaction failed; will retry", zap.Error(err))
		}
	}
}

// sample notes the current revision. It returns false if the sequencer has not answered yet.
func (c *Compactor) sample() bool {
	rev, epoch := c.cfg.Placement.CurrentInEpoch()
	if rev == 0 || epoch == 0 {
		return false
	}
	newEpoch := len(c.past) == 0 || c.past[len(c.past)-1].epoch != epoch
	c.past.note(sighting{at: time.Now(), epoch: epoch, rev: rev})
	c.past.forget(c.cfg.Placement.Floor())
	if newEpoch || time.Since(c.saved) >= saveEvery {
		if err := c.save(); err != nil {
			c.cfg.Logger.Warn("failed to save the record of past revisions", zap.Error(err))
		}
	}
	return true
}

// compact makes a compaction if one is due.
func (c *Compactor) compact(ctx context.Context) error {
	p := c.cfg.Placement
	if p.SequencerNode() != c.cfg.Node {
		c.off.Store(false)
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	stored, err := c.settings(ctx)
	if err != nil {
		return nil // no compaction may be due, and the loss of the placement group is reported elsewhere
	}
	policy, _ := setting.ReadRetention(stored, c.cfg.Flags)
	c.off.Store(policy.Off())
	rev := c.past.expired(policy, time.Now())
	if rev <= max(c.done, p.Floor(), 1) || time.Since(c.last) < interval(policy) {
		return nil
	}
	if err := p.CompactByRetention(ctx, rev, stored); err != nil && !errors.Is(err, rpctypes.ErrGRPCCompacted) {
		return err
	}
	c.done = rev
	c.last = time.Now()
	c.cfg.Logger.Info("completed automatic compaction", zap.Int64("revision", int64(rev)), zap.Stringer("retention", policy))
	return nil
}

// interval returns the least time between two compactions. It is the same as in etcd.
func interval(p setting.RetentionPolicy) time.Duration {
	if p.Revisions > 0 {
		return 5 * time.Minute
	}
	return min(p.Period, time.Hour)
}
