package watch

import (
	"math"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Oldest returns the least revision above which a watcher may still have to read history, or math.MaxInt64
// if there are no watchers.
func (h *Hub) Oldest() ids.Revision {
	oldest := ids.Revision(math.MaxInt64)
	for _, m := range h.runs() {
		oldest = min(oldest, m.at())
	}
	h.slow.Lock()
	defer h.slow.Unlock()
	for c := range h.slow.catchUps {
		oldest = min(oldest, ids.Revision(c.w.pos.Load()))
	}
	return oldest
}
