package work

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
)

// Reads from other nodes must overlap, or their round trips add up. Reads from memory are cheaper in series. So a
// goroutine with many reads starts alone, and gets helpers once a read has been slow.

const (
	// SlowRead is longer than a local read from the cache, and shorter than a call to another node.
	SlowRead = 100 * time.Microsecond
	// HelpersMax bounds the helpers of a hub.
	HelpersMax = 1024
)

// Helpers are the goroutines that overlap reads.
type Helpers struct {
	Memory  *budget.Broker
	running atomic.Int32
}

// Running returns the number of helpers.
func (h *Helpers) Running() int { return int(h.running.Load()) }

// Start runs work on up to n goroutines of wg. Each reserves bytes of a class for its read in flight. If the
// node is short of memory or helpers there may be none, so the caller must be able to do all the work itself.
func (h *Helpers) Start(wg *sync.WaitGroup, n int, class budget.Class, bytes int64, work func()) {
	memory := h.Memory
	spare := memory.Most(class) / 4 // kept free for reads that cannot proceed without memory
	for range n {
		if h.running.Add(1) > HelpersMax || !memory.Has(class, bytes+spare) || !memory.Try(class, bytes) {
			h.running.Add(-1)
			return
		}
		wg.Go(func() {
			defer h.running.Add(-1)
			defer memory.Count(class, -bytes)
			work()
		})
	}
}
