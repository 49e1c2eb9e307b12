package watch

import (
	"errors"

	"github.com/pontoon-kv/pontoon/internal/budget"
)

// The hub's bounds say how much its buffers may have at most. The node's memory for requests may leave them
// less.

// buffer counts bytes that will wait for a client. It returns false if there is no memory for them. first
// says that nothing else waits for this client: then there always is.
func (h *Hub) buffer(n int64, first bool) bool {
	if first {
		h.cfg.Memory.Count(budget.Watches, n)
	} else if h.buffered.Load()+n > h.cfg.BufferBytes || !h.cfg.Memory.Try(budget.Watches, n) {
		return false
	}
	h.buffered.Add(n)
	return true
}

// unbuffer gives back bytes that were sent, or dropped.
func (h *Hub) unbuffer(n int64) {
	h.buffered.Add(-n)
	h.cfg.Memory.Count(budget.Watches, -n)
}

// borrow takes bytes from the budget for history, and evicts finished windows to make room. It returns false if too
// little is left.
func (h *Hub) borrow(n int64) bool {
	for {
		if h.history.lent.Add(n) <= h.cfg.HistoryBytes && h.cfg.Memory.Try(budget.CatchUps, n) {
			return true
		}
		if h.history.lent.Add(-n); !h.evict(false) {
			return false
		}
	}
}

// repay gives back bytes to the budget for history.
func (h *Hub) repay(n int64) {
	h.history.lent.Add(-n)
	h.cfg.Memory.Count(budget.CatchUps, -n)
}

// errNoMemory ends a pass over history that got no memory. The watcher tries again later. It does not wait
// for memory here: other watchers need this worker to join their fan-ins.
var errNoMemory = errors.New("watch: no memory to read history")

// countLocked counts what the fan-in holds back.
func (m *fanIn) countLocked() {
	if n := m.mu.waiting.bytes - m.mu.counted; n != 0 {
		m.mu.counted += n
		m.h.cfg.Memory.Count(budget.Watches, n)
	}
}
