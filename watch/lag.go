package watch

import (
	"sort"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/history"
)

// ages remembers when this node first knew of revisions. An event has no time of its own, so this tells how
// long one has been waiting. The zero value remembers nothing.
type ages struct {
	mu    sync.Mutex
	marks []mark // ascending in time and in revision; guarded by mu
}

// mark says that the current revision was known at a time.
type mark struct {
	at       time.Time
	revision ids.Revision
}

const (
	ageEvery = time.Second
	agesMax  = 512
	// ageParts sets the resolution of old marks: after thinning, the gap between two marks is about 1/ageParts of their
	// age. So 400 marks reach back ten years.
	ageParts = 20
)

// note adds a mark. If there are too many, old ones are thinned out.
func (a *ages) note(now time.Time, current ids.Revision) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if n := len(a.marks); n > 0 && a.marks[n-1].revision >= current {
		return
	}
	if len(a.marks) == agesMax {
		kept := a.marks[:1]
		for _, m := range a.marks[1:] {
			if m.at.Sub(kept[len(kept)-1].at) >= now.Sub(m.at)/ageParts {
				kept = append(kept, m)
			}
		}
		a.marks = kept[max(0, len(kept)+1-agesMax):]
	}
	a.marks = append(a.marks, mark{now, current})
}

// of returns for how long a revision has been known. For one that is too new for a mark, that is 0.
func (a *ages) of(now time.Time, r ids.Revision) time.Duration {
	a.mu.Lock()
	defer a.mu.Unlock()
	i := sort.Search(len(a.marks), func(i int) bool { return a.marks[i].revision >= r })
	if i == len(a.marks) {
		return 0
	}
	return now.Sub(a.marks[i].at)
}

func (h *Hub) keepAges() {
	var stalls map[*fanIn]stall
	for begun := time.Now(); clock.Rest(h.ctx, ageEvery); {
		now := time.Now()
		h.ages.note(now, h.src.Current())
		h.streams.SetUptime(now.Sub(begun))
		h.history.Expire(now.Add(-history.WindowKept), h.cfg.Memory.RequestsWait())
		h.previous.Expire(now.Add(-history.WindowKept))
		for _, m := range h.runs() {
			m.trimBacklog()
		}
		h.cfg.Buffers.Check()
		stalls = h.failBlocked(stalls, now) // done in this loop, so that an idle node needs only one timer
	}
}

// Late returns how late the events are that watchers have yet to get. A watcher that asked for old history is
// not late for longer than it has been reading.
func (h *Hub) Late() (most time.Duration) {
	now := time.Now()
	h.slow.Lock()
	for c := range h.slow.catchUps {
		most = max(most, min(now.Sub(c.begun), h.ages.of(now, ids.Revision(c.w.Pos.Load())+1)))
	}
	h.slow.Unlock()
	if rev := h.streams.OldestQueued(); rev > 0 {
		most = max(most, h.ages.of(now, rev))
	}
	for _, m := range h.runs() {
		m.mu.Lock()
		if events := m.mu.waiting.events; len(events) > 0 {
			most = max(most, h.ages.of(now, events[0].Rev))
		}
		m.mu.Unlock()
	}
	return most
}
