package raftlog

import (
	"math"
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/internal/flow/diskio"
	"github.com/pontoon-kv/pontoon/internal/threshold"
)

// unbudgetedBytes is how large all logs together may be on any disk. It spares a node with short logs the system call.
var unbudgetedBytes = threshold.New("raftlog.unbudgetedBytes", KeepBytes, 0)

// Budget is the disk space that all logs of an engine share. Together they may be as large as the disk's spare space.
// That shrinks as they grow, so they take at most half of it, and leave the rest to compactions and snapshots.
// It is safe for concurrent use.
type Budget struct {
	// DiskFree is that of the engine. If it is nil, the budget is unlimited.
	DiskFree func() (free, capacity uint64, err error)

	used atomic.Int64
}

// left returns how large a log may be that has some bytes now. Logs for replicas that are down get only half of the
// budget: their groups may be asleep when a copy needs the space, and a copy that loses its log starts over.
func (b *Budget) left(own int64) (forLive, forDown int64) {
	used := b.used.Load()
	if b.DiskFree == nil || used < int64(unbudgetedBytes.Get()) {
		return math.MaxInt64, math.MaxInt64
	}
	free, capacity, err := b.DiskFree()
	if err != nil || capacity == 0 {
		return math.MaxInt64, math.MaxInt64
	}
	spare := diskio.Spare(free, capacity)
	others := used - own
	return spare - others, spare/2 - others
}
