package history

import (
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// A window waits in memory until its client has taken it, and is read again if it is evicted before that. So a replay reads
// only as much as its client takes in WindowKept.

const (
	// firstWindows is the size of a replay's first window, in multiples of Config.WindowBytes. It fills a stream's queue twice.
	firstWindows = 8
	// leastWindows is the least size, which any pass reserves anyway.
	leastWindows = 2
	// appetiteGrowth limits how much larger a window is than the last, whose first part only filled the client's buffers.
	appetiteGrowth = 4
)

// appetite describes the last window that was read for a watcher. It is zero before the first.
type appetite struct {
	from, to ids.Revision
	bytes    int64
	read     time.Time
}

// next returns the size of the next window for a watcher at pos.
func (a appetite) next(pos ids.Revision, windowBytes int64) int64 {
	if a.to <= a.from {
		return firstWindows * windowBytes
	}
	part := float64(min(pos, a.to)-a.from) / float64(a.to-a.from)
	taken := part * float64(a.bytes)
	growth := min(appetiteGrowth, float64(WindowKept)/float64(max(time.Since(a.read), 1)))
	return max(int64(taken*growth), leastWindows*windowBytes)
}
