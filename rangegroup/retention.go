package rangegroup

import (
	"context"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// fullRetention takes the place of Config.Retention while a node is full, or while a client waits until
// history is gone. It is for reads that are under way.
const fullRetention = time.Second

// beat is how often the collector looks at the floor. Ranges are asked to follow it less often, unless a
// node is full.
const beat = 250 * time.Millisecond

// readGrace is how long compacted history always stays. Requests of one round trip do not register as
// readers; one that takes longer is retried.
const readGrace = 2 * time.Second

// floorHistory remembers since when the compaction floors of the last retention time have stood.
type floorHistory struct {
	recent  []seenFloor // rising
	expired ids.Revision
}

type seenFloor struct {
	at    time.Duration
	floor ids.Revision
}

// advance records the current floor. It returns the greatest floor that has stood for keep, and the greatest
// that has stood for keep or for readGrace.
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

// retention is for how long history stays now, and whether it has to go soon.
func (c *collector) retention() (keep time.Duration, soon bool) {
	if c.h.full != nil && c.h.full() || c.h.collecting.Load() > 0 {
		return min(fullRetention, c.h.cfg.Retention), true
	}
	return c.h.cfg.Retention, false
}

// CollectNow is AwaitCollected without Config.Retention. The leaders of the ranges have to do the same.
func (h *Host) CollectNow(ctx context.Context, floor ids.Revision) error {
	h.collecting.Add(1)
	defer h.collecting.Add(-1)
	return h.AwaitCollected(ctx, floor)
}

// AwaitCollected returns once the replicas here have removed what a compaction up to floor lets go, or with
// the context's error.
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
