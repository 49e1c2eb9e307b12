package rangegroup

import (
	"context"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// fullRetention replaces Config.Retention while any node is out of disk space or quota, or while a client waits for
// history to be removed. It lets reads in progress finish.
const fullRetention = time.Second

// beat is how often the collector checks the compaction floor. Ranges are asked to remove history less often, unless a
// node is full.
const beat = 250 * time.Millisecond

// readGrace is how long compacted history always stays. Requests of one round trip do not register as
// readers; one that takes longer is retried.
const readGrace = 2 * time.Second

// floorHistory remembers when each recent compaction floor was first seen.
type floorHistory struct {
	recent  []seenFloor // in ascending order
	expired ids.Revision
}

type seenFloor struct {
	at    time.Duration
	floor ids.Revision
}

// advance records the current floor. expired is the greatest floor that is at least keep old, and settled the greatest
// that is at least keep or readGrace old.
func (fh *floorHistory) advance(now time.Duration, floor ids.Revision, keep time.Duration) (expired, settled ids.Revision) {
	if n := len(fh.recent); floor > fh.expired && (n == 0 || floor > fh.recent[n-1].floor) {
		fh.recent = append(fh.recent, seenFloor{now, floor})
	}
	for len(fh.recent) > 0 && now-fh.recent[0].at >= keep {
		fh.expired, fh.recent = fh.recent[0].floor, fh.recent[1:]
	}
	for _, f := range slices.Backward(fh.recent) {
		if now-f.at >= readGrace {
			return fh.expired, f.floor
		}
	}
	return fh.expired, fh.expired
}

// unread returns the floor between expired and settled below which no reader needs history.
func (c *collector) unread(expired, settled ids.Revision) ids.Revision {
	waits := func(r *Replica) bool {
		return r.behind(r.shared.Load(), settled) && r.raft().Role == multiraft.Leader
	}
	// Until an upgrade is finished, backups cannot hold history and rely on the retention time.
	if settled == expired || c.h.oldestRead == nil || !c.h.seq.KeepsReplaced() || !slices.ContainsFunc(c.h.replicas.All(), waits) {
		return expired
	}
	ctx, cancel := context.WithTimeout(c.ctx, confirmTimeout)
	defer cancel()
	return max(expired, min(settled, c.h.oldestRead(ctx)))
}

// retention returns how long compacted history is kept now, and whether its removal is urgent.
func (c *collector) retention() (keep time.Duration, soon bool) {
	if c.h.full != nil && c.h.full() || c.h.collecting.Load() > 0 {
		return min(fullRetention, c.h.cfg.Retention), true
	}
	return c.h.cfg.Retention, false
}

// CollectNow is like AwaitCollected, but does not wait for Config.Retention. It must also be called on the nodes that
// lead the ranges.
func (h *Host) CollectNow(ctx context.Context, floor ids.Revision) error {
	h.collecting.Add(1)
	defer h.collecting.Add(-1)
	return h.AwaitCollected(ctx, floor)
}

// AwaitCollected returns once the local replicas have removed the versions that a compaction at floor makes obsolete,
// or with the context's error.
func (h *Host) AwaitCollected(ctx context.Context, floor ids.Revision) error {
	for h.owes(floor) {
		if !clock.Sleep(ctx, 20*time.Millisecond) {
			return ctx.Err()
		}
	}
	return nil
}

func (h *Host) owes(floor ids.Revision) bool {
	for _, r := range h.replicas.All() {
		if s := r.shared.Load(); r.behind(s, floor) || ids.Revision(r.load.collected.Load()) < s.gcFloor {
			return true
		}
	}
	return false
}

// behind reports whether the replica has versions that a physical floor would free.
func (r *Replica) behind(s *shared, floor ids.Revision) bool {
	newest := ids.Revision(r.load.maxRevision.Load())
	return s.desc.Frozen == nil && newest > s.gcFloor && s.gcFloor < floor && ids.UserSpace.Covers(s.desc.Span)
}
