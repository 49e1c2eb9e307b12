package watch

import (
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/stream"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// blockedAfter is how long a frontier may be stuck before streams that require a leader fail. It is much longer
// than an election, because the error ends all watches of the stream.
const blockedAfter = 8 * time.Second

// stall says since when a fan-in has been waiting at a frontier.
type stall struct {
	frontier ids.Revision
	since    time.Time
}

// blockage describes the watchers that a range has blocked for at least blockedAfter.
type blockage struct {
	watchers int
	longest  time.Duration
}

// Stalled returns how many watchers of this node are waiting for an unavailable range, and the longest wait. Those
// of streams that require a leader never count: they get an error instead.
func (h *Hub) Stalled() (watchers int, longest time.Duration) {
	if b := h.blockage.Load(); b != nil {
		return b.watchers, b.longest
	}
	return 0, 0
}

// failBlocked ends the streams that require a leader and that a range has blocked for too long, and counts the blocked
// watchers of the others. It gets the stalls that its last call returned.
func (h *Hub) failBlocked(last map[*fanIn]stall, now time.Time) (stalls map[*fanIn]stall) {
	blocked := map[*fanIn]func(*watcher) bool{}
	unlocated, longest := h.unlocated(now)
	if len(unlocated) > 0 {
		blocked[nil] = func(w *watcher) bool { return unlocated[w] }
	}
	found := blockage{longest: longest}
	for _, m := range h.runs() {
		if !m.stalled() {
			continue
		}
		s, ok := last[m]
		if at := m.at(); !ok || s.frontier != at {
			s = stall{at, now}
		}
		if held := m.heldByDeletion(); held.After(s.since) {
			s.since = held // the range has a leader, however long the deletion takes
		}
		if stalls == nil {
			stalls = map[*fanIn]stall{}
		}
		if stalls[m] = s; now.Sub(s.since) >= blockedAfter {
			blocked[m] = m.captives()
			found.longest = max(found.longest, now.Sub(s.since))
		}
	}
	if len(blocked) == 0 {
		h.blockage.Store(nil)
		return stalls
	}
	for _, st := range h.streams.All() {
		if n := captivesOf(st, blocked); n > 0 && st.RequiresLeader() {
			st.Fail(rpctypes.ErrGRPCNoLeader)
		} else {
			found.watchers += n
		}
	}
	h.blockage.Store(&found)
	return stalls
}

// unlocated returns the watchers whose ranges have been unknown for at least blockedAfter, and their longest wait.
func (h *Hub) unlocated(now time.Time) (watchers map[*watcher]bool, longest time.Duration) {
	h.slow.Lock()
	defer h.slow.Unlock()
	watchers = map[*watcher]bool{}
	for c := range h.slow.catchUps {
		if c.unlocated.Load() && now.Sub(c.begun) >= blockedAfter {
			watchers[c.w], longest = true, max(longest, now.Sub(c.begun))
		}
	}
	return watchers, longest
}

// stalled reports whether the fan-in is waiting for a range. If a range may have lost quorum or has no feed, it
// makes the fan-in ask, so that a later call can tell.
func (m *fanIn) stalled() bool {
	current := m.h.src.Current()
	m.mu.Lock()
	waits := !m.mu.born || len(m.mu.waiting.events) > 0 || m.at() < max(m.mu.spillTo, m.mu.resolveTo)
	idleBehind := !waits && m.at() < current
	unfed := idleBehind && slices.ContainsFunc(m.mu.inputs, func(l *input) bool { return l.gone || !l.live })
	var inputs []*input
	if idleBehind {
		inputs = slices.Clone(m.mu.inputs)
	}
	m.mu.Unlock()
	if unfed || slices.ContainsFunc(inputs, func(l *input) bool { return m.h.src.MayLackQuorum(l.desc) }) {
		m.Resolve(current, nil)
	}
	return waits
}

// captivesOf counts a stream's live watchers that are captives of any of the fan-ins.
func captivesOf(st *stream.Stream, fanIns map[*fanIn]func(*watcher) bool) int {
	return st.Count(func(w *stream.Watcher, in stream.FanIn) bool {
		m, _ := in.(*fanIn)
		captive := fanIns[m]
		return captive != nil && captive(watcherOf(w))
	})
}
