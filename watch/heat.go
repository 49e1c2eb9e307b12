package watch

import (
	"github.com/pontoon-kv/pontoon/internal/heat"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/event"
)

// countSent counts events that were queued for a watcher, and notes the keys of some.
func (h *Hub) countSent(events []*event.Released) {
	h.sent.AddEach(len(events), func(i int, stands uint64) {
		key := events[i].Key
		h.cfg.Heat.Note(heat.Events, 0, ids.Span{Start: key, End: ids.Next(key)}, stands, 0)
	})
}

// TakeLoad returns how many events watchers were sent since the last call. One goroutine at a time may call
// it.
func (h *Hub) TakeLoad() heat.Load {
	l := heat.Load{}
	l.Counts[heat.Events] = h.sent.Take()
	return l
}
