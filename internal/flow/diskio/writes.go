package diskio

import (
	"cmp"
	"time"

	"github.com/pontoon-kv/pontoon/internal/threshold"
)

// As L0 gets deeper, in sublevels, compactions stop yielding, bulk writes are limited, all writes are limited, and
// followers drop appends. All of it is to stay below StallDepth, where the engine blocks the Raft workers.
var (
	behindDepth = threshold.New("diskio.behindDepth", 6, 1)
	bulkDepth   = threshold.New("diskio.bulkDepth", 8, 0)
	smallDepth  = threshold.New("diskio.smallDepth", 12, 0)
)

const (
	// StallDepth is the depth of L0 at which the engine stops all commits.
	StallDepth = 24
	fullDepth  = StallDepth - 3 // the memtables that wait for a flush add the rest

	// A limit starts at writeRateMax bytes per second, and halves with each further sublevel. So L0 settles at the depth
	// where compactions keep up, whatever the speed of the disk.
	writeRateMax, writeRateMin = 256 << 20, 128 << 10
	// walCopies is how often a write is in the WAL: in its log entry, and applied.
	walCopies = 2
)

// SetDepth records the number of sublevels in L0.
func (d *Disk) SetDepth(sublevels int) { d.depth.Store(int64(sublevels)) }

// CompactionsBehind reports whether compactions must run at full speed.
func (d *Disk) CompactionsBehind() bool { return int(d.depth.Load()) >= behindDepth.Get() }

// NearStall reports whether further writes would soon stall the engine.
func (d *Disk) NearStall() bool { return d.depth.Load() >= fullDepth }

// WriteLimits counts the bytes of bulk writes since the last call. It returns the bytes per second that the disk accepts
// of small and of bulk writes, or 0 for no limit. If yield is set, bulk writes also stay within the budget.
func (d *Disk) WriteLimits(bulkBytes int, yield bool) (small, bulk float64) {
	depth := int(d.depth.Load())
	small, bulk = writeRate(depth-smallDepth.Get()), writeRate(depth-bulkDepth.Get())
	d.mu.Lock()
	defer d.mu.Unlock()
	now := time.Now()
	if bulkBytes > 0 {
		d.mu.budget.spend(now, bulkWrites, walCopies*bulkBytes, true)
	}
	if share := d.mu.budget.rateOf(now, bulkWrites) / walCopies; yield && share > 0 {
		bulk = min(cmp.Or(bulk, share), share)
	}
	return small, bulk
}

func writeRate(excess int) float64 {
	if excess < 0 {
		return 0
	}
	return float64(max(int64(writeRateMax)>>excess, writeRateMin))
}
