package rangegroup

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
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

// pollEvery is how often a leader asks the other nodes about history that it has to keep. Any of them may be running out
// of room.
const pollEvery = 2 * time.Second

// roomEvery is how often the node's room is measured while a floor has not expired.
const roomEvery = time.Second

// roomDivisor sets the part of its remaining room that a node may write before a floor expires. The rest has to last until
// the leaders have polled, the history is removed, and the engine has freed its space.
const roomDivisor = 4

// floorHistory remembers when each recent compaction floor was first seen.
//
// Readers may keep the history below a floor until that floor expires. It does so after the retention time, or earlier if
// the node is running out of room. The limit in time alone would let one paused watcher fill the disk.
type floorHistory struct {
	recent  []seenFloor // in ascending order
	expired ids.Revision
}

// seenFloor is an observation of the compaction floor.
type seenFloor struct {
	at      time.Duration
	written uint64 // the bytes that the node had written by then
	floor   ids.Revision
}

// advance records the current floor. room is how many more bytes the node can take. expired is the greatest floor that has
// expired, and settled the greatest that has expired or is at least readGrace old.
func (fh *floorHistory) advance(now seenFloor, keep time.Duration, room int64) (expired, settled ids.Revision) {
	newest := fh.expired
	if n := len(fh.recent); n > 0 {
		newest = fh.recent[n-1].floor
	}
	if now.floor > newest {
		fh.recent = append(fh.recent, now)
	}
	for len(fh.recent) > 0 && fh.recent[0].expires(now, keep, room) {
		fh.expired = fh.recent[0].floor
		fh.recent = fh.recent[1:]
	}
	for _, f := range slices.Backward(fh.recent) {
		if now.at-f.at >= readGrace {
			return fh.expired, f.floor
		}
	}
	return fh.expired, fh.expired
}

func (f seenFloor) expires(now seenFloor, keep time.Duration, room int64) bool {
	age := now.at - f.at
	written := int64(now.written - f.written)
	if age >= readGrace && written >= room/roomDivisor {
		return true // the node is running out of room
	}
	return age >= keep
}

// ExpiredFloor returns the greatest compaction floor below which this node no longer keeps history for readers.
func (h *Host) ExpiredFloor() ids.Revision { return ids.Revision(h.gc.expired.Load()) }

// Room returns the bytes that the node has written since it started, and how many more it can take.
func (h *Host) Room() (written uint64, left int64) {
	if h.room == nil {
		return h.engine.Written(), math.MaxInt64
	}
	return h.engine.Written(), h.room()
}

// collectable returns the floor between expired and settled below which history may be removed. held reports that a range
// led here has more to remove once readers allow it.
func (c *collector) collectable(expired, settled ids.Revision) (floor ids.Revision, held bool) {
	waits := func(r *Replica) bool {
		return r.behind(r.shared.Load(), settled) && r.raft().Role == multiraft.Leader
	}
	if settled == expired || c.h.keepFrom == nil {
		return expired, false
	}
	if !slices.ContainsFunc(c.h.replicas.All(), waits) {
		return expired, false
	}
	ctx, cancel := context.WithTimeout(c.ctx, confirmTimeout)
	defer cancel()
	floor = max(expired, min(settled, c.h.keepFrom(ctx)))
	return floor, floor < settled
}

// collectedText is in the error of a read whose history is gone. Nodes match on it.
const collectedText = "has been garbage-collected"

// errCollected is retryable, because most reads can start over at a newer revision.
func errCollected(id ids.RangeID, at, floor ids.Revision) error {
	return &ids.UnavailableError{Range: id, Reason: fmt.Sprintf("revision %d %s; the oldest available is %d", at, collectedText, floor)}
}

// IsCollected reports whether a read has failed because the range has removed the history of its revision. The error may
// come from another node.
func IsCollected(err error) bool {
	unavailable, ok := errors.AsType[*ids.UnavailableError](err)
	return ok && strings.Contains(unavailable.Reason, collectedText)
}

// retention returns how long compacted history is kept now, and whether its removal is urgent.
func (c *collector) retention() (keep time.Duration, soon bool) {
	full := c.h.full != nil && c.h.full()
	clientWaits := c.h.collecting.Load() > 0
	if full || clientWaits {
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
		s := r.shared.Load()
		collecting := ids.Revision(r.load.collected.Load()) < s.gcFloor
		if r.behind(s, floor) || collecting {
			return true
		}
	}
	return false
}

// behind reports whether the replica has versions that a physical floor would free.
func (r *Replica) behind(s *shared, floor ids.Revision) bool {
	newest := ids.Revision(r.load.maxRevision.Load())
	canCollect := s.desc.Frozen == nil && ids.UserSpace.Covers(s.desc.Span)
	return canCollect && newest > s.gcFloor && s.gcFloor < floor
}
