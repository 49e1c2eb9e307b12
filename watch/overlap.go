package watch

import (
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/budget"
)

// Reads from other nodes must overlap, or their round trips add up. Reads from memory are cheaper in series. So a
// goroutine with many reads starts alone, and gets helpers once a read has been slow.

const (
	// slowRead is longer than a local read from the cache, and shorter than a call to another node.
	slowRead = 100 * time.Microsecond
	// helpersMax bounds the helpers of a hub.
	helpersMax = 1024
)

// startHelpers runs work on up to n goroutines of wg. Each reserves bytes of a class for its read in flight. If the
// node is short of memory or helpers there may be none, so the caller must be able to do all the work itself.
func (h *Hub) startHelpers(wg *sync.WaitGroup, n int, class budget.Class, bytes int64, work func()) {
	memory := h.cfg.Memory
	spare := memory.Most(class) / 4 // kept free for reads that cannot proceed without memory
	for range n {
		if h.helpers.Add(1) > helpersMax || !memory.Has(class, bytes+spare) || !memory.Try(class, bytes) {
			h.helpers.Add(-1)
			return
		}
		wg.Go(func() {
			defer h.helpers.Add(-1)
			defer memory.Count(class, -bytes)
			work()
		})
	}
}
