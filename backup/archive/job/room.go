package job

// History that is held for the next backup takes disk space. Giving it up loses points in time, so the keeper first tries
// to free it by making that backup early. It drops the hold only if a node is about to become full.

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
)

const (
	// overdraft is how many times its remaining room a node may write after a backup, before the hold is dropped.
	overdraft = 10
	// roomsTimeout keeps a stalled node from delaying the schedules.
	roomsTimeout = lookEvery / 2
	// leftoverMax exceeds the number of attempts that can fail before the first one's hold expires.
	leftoverMax = 16
)

// Rooms has the room of the nodes that have reported it.
type Rooms = backup.Rooms

// backlog compares what each node has written since a location's last backup with the room that it has left.
type backlog struct {
	last    time.Time    // of the last successful backup
	base    backup.Marks // when that backup began
	started backup.Marks // when the latest attempt began; nil if that was the last backup
	latest  Rooms

	pressing  bool // the next backup should start now
	overdrawn bool // the hold for the next backup has to end
	overrun   bool // the writes since the latest attempt began are enough to overdraw a node
}

// update takes a new measurement. last is the time of the last successful backup.
func (b *backlog) update(last time.Time, rooms Rooms) {
	if !last.Equal(b.last) {
		b.last = last
		b.base = b.started
		b.started = nil
	}
	if b.base == nil {
		b.base = backup.Marks{}
	}
	b.latest = rooms
	b.pressing = false
	b.overdrawn = false
	b.overrun = false
	for node, room := range rooms {
		written := b.base.Since(node, room)
		b.pressing = b.pressing || written > room.LeftBytes
		b.overdrawn = b.overdrawn || written/overdraft > room.LeftBytes
		if b.started != nil && b.started.Since(node, room)/overdraft > room.LeftBytes {
			b.overrun = true
		}
	}
}

// begin notes that an attempt starts.
func (b *backlog) begin() {
	b.started, b.overrun = backup.Marks{}, false
	for node, room := range b.latest {
		b.started[node] = room.WrittenBytes
	}
}

// measure updates the backlogs of the locations that hold history. If there are none, it asks no node.
func (k *Keeper) measure(ctx context.Context, all map[string][]*Target) {
	ctx, cancel := context.WithTimeout(ctx, roomsTimeout)
	defer cancel()
	rooms := sync.OnceValue(func() Rooms { return k.cfg.Rooms(ctx) })
	for id, aliases := range all {
		newest := slices.MaxFunc(aliases, func(a, b *Target) int { return a.Status.Last.Time.Compare(b.Status.Last.Time) })
		l, last := k.locations[id], newest.Status.Last.Time
		if aliases[0].Schedule == nil && l.running == nil {
			l.backlog = backlog{last: last}
			continue
		}
		l.backlog.update(last, rooms())
	}
}

func (l *location) noteLeftover(holds []uint64) {
	for _, id := range holds {
		if !slices.Contains(l.leftover, id) {
			l.leftover = append(l.leftover, id)
		}
	}
	l.leftover = l.leftover[max(len(l.leftover)-leftoverMax, 0):]
}

// endAttemptHolds ends the holds that attempts have put for themselves, if space is short. Each retry renews them in order
// to resume, so a location that is slow or keeps failing could hold the history for a day.
//
// A backup that loses its hold fails if a compaction overtakes it. So one that began while a node was already full keeps
// it: that backup is not the cause, and a cluster with a full node still needs backups.
func (k *Keeper) endAttemptHolds(ctx context.Context, l *location) {
	short := l.backlog.overdrawn || k.cfg.NoSpace()
	if a := l.running; a != nil {
		short = l.backlog.overrun && !a.beganFull
		if short {
			l.noteLeftover(a.holds.take())
		}
	}
	if !short {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, placementTimeout)
	defer cancel()
	for len(l.leftover) > 0 {
		if err := k.cfg.Backup.Cluster.EndHold(ctx, l.leftover[0]); err != nil {
			k.cfg.Logger.Warn("failed to end the history hold of a backup; will retry", zap.Error(err))
			return
		}
		l.leftover = l.leftover[1:]
	}
}

// holdSet has IDs of holds. It is safe for concurrent use.
type holdSet struct {
	mu  sync.Mutex
	ids []uint64
}

func (s *holdSet) add(id uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Contains(s.ids, id) {
		s.ids = append(s.ids, id)
	}
}

// take empties the set, and returns what it had.
func (s *holdSet) take() []uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	taken := s.ids
	s.ids = nil
	return taken
}

// holdRecorder is a cluster that records the holds that a backup puts.
type holdRecorder struct {
	archive.Cluster
	holds *holdSet
}

// PutHold implements archive.Cluster.
func (r holdRecorder) PutHold(ctx context.Context, id uint64, ttl time.Duration, note string) (ids.Revision, error) {
	r.holds.add(id) // even after an error, the hold may exist
	return r.Cluster.PutHold(ctx, id, ttl, note)
}
