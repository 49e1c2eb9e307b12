package watch

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/deleting"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// A lock holds back the frontier of each fan-in that overlaps it. That takes long for a large deletion, and may never
// end for a transaction whose anchor is lost. The watchers of other keys take a detour meanwhile: they move to a fan-in
// over the gap between the locked spans.
//
//	held fan-in   [a ────────── locked ────────── z)
//	detours       [a ────────)          [──────── z)
//
// Where a watcher goes affects only how long it waits. Every fan-in respects all locks in its own span, and a watcher
// keeps its position when it moves.

// detourAfterMs is how long watchers wait for a long-held lock before they move. It also spaces the searches for them.
var detourAfterMs = threshold.New("watch.detourAfterMs", 50, 1)

// detourLingers is how long a detour keeps its watchers after a claim has last shown a reason for it.
const detourLingers = 5 * time.Second

// detours is what a fan-in knows of the long-held locks in its ranges. It is guarded by the fan-in's mu.
type detours struct {
	needed    time.Time // when a claim last showed a lock that the fan-in avoids; at first, when it was created
	held      time.Time // when a claim last showed a long-held lock in the fan-in's span
	deleting  time.Time // when a claim last showed that a deletion holds the frontier
	diverting bool      // divert is scheduled
}

// finalLocked notes the locks in a claim, and returns the revision that the claim makes final in the input's span.
func (l *input) finalLocked(c Claim) ids.Revision {
	if l.locks = nil; c.Deleting == nil {
		return c.Revision
	}
	m, d, now := l.m, &l.m.mu.detours, time.Now()
	l.lockedAt = c.Deleting.Revision
	for _, lock := range c.Deleting.Locks {
		// Only a transaction at its edge keeps a detour. Otherwise one stuck lock would keep the detours around all
		// others, and they would get ever narrower.
		deletion := lock.Cause == deleting.Deletion
		if deletion || string(lock.Span.End) == m.key.from || string(lock.Span.Start) == m.key.to {
			d.needed = now
		}
		if lock.Cause == deleting.RecentTxn || !lock.Span.Overlaps(l.span) {
			continue
		}
		l.locks, d.held = append(l.locks, lock), now
		if deletion && lock.Final <= m.at() {
			d.deleting = now
		}
	}
	if len(l.locks) > 0 && !d.diverting {
		d.diverting = true
		m.h.after(time.Duration(detourAfterMs.Get())*time.Millisecond, func() { m.h.pool.Submit(m, m.divert) })
	}
	return c.Deleting.Final(l.span)
}

// divert moves the watchers that wait for a lock on other keys to detours. It runs in the pool.
func (m *fanIn) divert(context.Context) {
	m.mu.Lock()
	m.mu.detours.diverting = false
	known, locks := m.knownLocked(), m.holdingLocked()
	if len(locks) == 0 || m.mu.ended {
		m.mu.Unlock()
		return
	}
	movers := m.takeMoversLocked(func(w *watcher) (mover, bool) { return m.detourLocked(w, locks) })
	m.mu.Unlock()
	m.h.move(movers, known)
}

// holdingLocked returns the long-held locks that still hold inputs back. A lock's own bound does not show that: an input
// can be stuck above it, because of an entry just ahead of the Prepare, or a promise that only an earlier leader knew.
func (m *fanIn) holdingLocked() (locks []deleting.Lock) {
	for _, l := range m.mu.inputs {
		if !l.parked && l.vp < l.lockedAt {
			locks = append(locks, l.locks...)
		}
	}
	return locks
}

// detourLocked returns where a watcher can avoid some locks. It returns false if the watcher has to wait for them.
func (m *fanIn) detourLocked(w *watcher, locks []deleting.Lock) (mover, bool) {
	gap, ok := deleting.Gap(locks, w.Span(), m.span)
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
	return mover{descs: descs, key: key}, true
}

// detourOverLocked reports whether the fan-in is a detour that its watchers should leave.
func (m *fanIn) detourOverLocked() bool {
	return m.key.detour && time.Since(m.mu.detours.needed) >= detourLingers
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
	return m.mu.detours.deleting
}

// captives returns a test for the members that have to stay while the fan-in is held back. The others are new or are
// reading history, and will take a detour.
func (m *fanIn) captives() func(*watcher) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	var locks []deleting.Lock
	if time.Since(m.mu.detours.held) < detourLingers { // only claims make watchers move
		locks = m.holdingLocked()
	}
	return func(w *watcher) bool {
		_, leaves := deleting.Gap(locks, w.Span(), m.span)
		return !leaves
	}
}
