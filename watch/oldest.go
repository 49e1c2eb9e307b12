package watch

import (
	"math"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/stream"
)

// Oldest returns the least revision above which a watcher may still have to read history, or math.MaxInt64
// if there are no watchers.
func (h *Hub) Oldest() ids.Revision {
	oldest := ids.Revision(math.MaxInt64)
	// At any moment, a watcher is synced or has a catch-up. While h.mu is held no fan-in is added, and frontiers only
	// rise. So a watcher that oldestCatchUp misses is at or above a frontier that the loop has seen.
	h.mu.Lock()
	for _, m := range h.mu.fanIns {
		oldest = min(oldest, m.at())
	}
	oldest = min(oldest, h.oldestCatchUp())
	h.mu.Unlock()
	// Events are queued before a position passes them, and a postponed watcher has its catch-up before they are dropped.
	h.streams.Each(func(st *stream.Stream) { oldest = min(oldest, st.Oldest()) })
	return min(oldest, h.oldestCatchUp())
}

// oldestCatchUp returns the least position of the watchers that are not synced.
func (h *Hub) oldestCatchUp() ids.Revision {
	oldest := ids.Revision(math.MaxInt64)
	h.slow.Lock()
	defer h.slow.Unlock()
	for c := range h.slow.catchUps {
		oldest = min(oldest, ids.Revision(c.w.Pos.Load()))
	}
	return oldest
}
