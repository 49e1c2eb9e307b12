package watch

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/deleting"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// A large deletion holds back the frontier of each fan-in that overlaps it, until its last tombstone is applied. The
// watchers of other keys take a detour meanwhile: they move to a fan-in over the gap between the deleted spans.
//
//	held fan-in   [a ────────── deleted ────────── z)
//	detours       [a ────────)           [──────── z)

// detourAfterMs is how long watchers wait for a deletion before they move. It also spaces the searches for them.
var detourAfterMs = threshold.New("watch.detourAfterMs", 50, 1)

// detourLingers is how long a detour keeps its watchers after a claim has last shown a deletion.
const detourLingers = 5 * time.Second

// deletions is what a fan-in knows of the large deletions in its ranges. It is guarded by the fan-in's mu.
type deletions struct {
	seen      time.Time // when a claim last showed one; at first, when the fan-in was created
	held      time.Time // when a claim last showed that one holds the frontier
	diverting bool      // divert is scheduled
}

// finalLocked notes the deletions in a claim, and returns the revision that the claim makes final in the input's span.
func (l *input) finalLocked(c Claim) ids.Revision {
	if l.deleting = c.Deleting; c.Deleting == nil {
		return c.Revision
	}
	m, d, final := l.m, &l.m.mu.deletions, c.Deleting.Final(l.span)
	d.seen = time.Now()
	if final == c.Deleting.Revision {
		return final
	}
	if final <= m.at() {
		d.held = d.seen
	}
	if !d.diverting {
		d.diverting = true
		m.h.after(time.Duration(detourAfterMs.Get())*time.Millisecond, func() { m.h.pool.submit(m.divert) })
	}
	return final
}

// divert moves the watchers that wait for a deletion of other keys to detours. It runs in the pool.
func (m *fanIn) divert(context.Context) {
	m.mu.Lock()
	m.mu.deletions.diverting = false
	known, locks := m.knownLocked(), m.holdingLocked()
	if len(locks) == 0 || m.mu.ended {
		m.mu.Unlock()
		return
	}
	movers := m.takeMoversLocked(func(w *watcher) (mover, bool) { return m.detourLocked(w, locks) })
	m.mu.Unlock()
	m.h.move(movers, known)
}

// holdingLocked returns the locks of the deletions that still hold inputs back.
func (m *fanIn) holdingLocked() (locks []deleting.Lock) {
	for _, l := range m.mu.inputs {
		if l.deleting == nil || l.parked {
			continue
		}
		for _, lock := range l.deleting.Locks {
			if lock.Final >= l.vp && lock.Span.Overlaps(l.span) {
				locks = append(locks, lock)
			}
		}
	}
	return locks
}

// detourLocked returns where a watcher can avoid some locks. It returns false if the watcher has to wait for them.
func (m *fanIn) detourLocked(w *watcher, locks []deleting.Lock) (mover, bool) {
	gap, ok := deleting.Gap(locks, w.span(), m.span)
	if !ok {
		return mover{}, false
	}
	descs := m.rangesLocked(w)
	if descs == nil {
		return mover{}, false
	}
	key := runOf(descs)
	gap = gap.Intersect(key.span())
	key.from, key.to, key.detour = string(gap.Start), string(gap.End), true
	return mover{w, descs, key}, true
}

// detourOverLocked reports whether the fan-in is a detour that its watchers should leave.
func (m *fanIn) detourOverLocked() bool {
	return m.key.detour && time.Since(m.mu.deletions.seen) >= detourLingers
}

// tendDetourLocked keeps a detour asking for claims, which show whether it is still needed.
func (m *fanIn) tendDetourLocked(current ids.Revision) {
	if m.key.detour && m.mu.set.n > 0 && !m.mu.ended {
		m.mu.resolveTo = max(m.mu.resolveTo, current)
		m.h.dirty(m)
		m.rehomeSoonLocked()
	}
}

// heldByDeletion returns when a range's leader last reported that its deletion holds the frontier.
func (m *fanIn) heldByDeletion() time.Time {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.mu.deletions.held
}
