package rangefeed

import (
	"context"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/deleting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/watch"
)

// A claim for a whole range ends below the range's locks. Usually a Settle lifts that limit within a round trip to the
// transactions' anchors, so claims that have nothing new wait for it. But an anchor may be slow or lost, and a large
// deletion takes long. Then claims wait for nothing, and list their locks, so that watchers of other keys can proceed.

// slowKept is how long the claims of a range list their locks after one of them was last found to be slow.
const slowKept = 5 * time.Second

// settleWait returns how long a Settle may take before its locks count as slow. It allows for a network or CPUs that
// slow down all transactions, because watchers would then gain nothing by avoiding some.
func (s *Source) settleWait() time.Duration {
	meter := s.client.Pace()
	return 50*time.Millisecond + 4*meter.RoundTrip() + 32*meter.Linger()
}

// slowLocks identifies the slow locks of a range. A lock's commit-after bound is at least the revision of every earlier
// claim, so later locks have greater bounds.
type slowLocks struct {
	below  ids.Revision // their bounds are below this revision
	expiry *time.Timer
}

// settling is a Settle in progress for watchers.
type settling struct {
	safe    ids.Revision // the greatest revision that was reported to watchers meanwhile
	waiters []settleWaiter
}

// settleKey identifies the claims that can share a Settle. Another generation of the range may have other keys. Slow
// locks have a Settle of their own, because it may never end.
type settleKey struct {
	id         ids.RangeID
	generation ids.Generation
	cause      deleting.Cause
}

func settleKeyOf(c *router.Claimed, cause deleting.Cause) settleKey {
	return settleKey{c.Range.ID, c.Range.Generation, cause}
}

// settleWaiter is a watcher's request for a claim that waits for a Settle, because the revision below the locks is not
// new.
type settleWaiter struct {
	safe watch.Claim
	done func(watch.Claim)
}

// Resolve implements watch.Source.
func (s *Source) Resolve(ranges []*ids.Descriptor, done func(watch.Claim)) {
	s.hurry()
	s.client.Claims(ranges, func(c *router.Claimed) { s.claimed(c, done) })
}

func (s *Source) claimed(c *router.Claimed, done func(watch.Claim)) {
	if c.Err != nil {
		done(s.withoutLeader(c.Range, c.Err))
		return
	}
	s.monitor.observe(c)
	safe := watch.Claim{Range: c.Range.ID, Revision: c.Claim.Safe(), Index: c.Claim.Index, By: c.By}
	if safe.Revision == c.Claim.Revision {
		done(safe)
		return
	}
	s.mu.Lock()
	slow := s.mu.slow[c.Range.ID].below
	locks := classify(c, slow)
	st := s.settleLocked(c, locks, deleting.RecentTxn)
	if s.settleLocked(c, locks, deleting.SlowTxn) != nil {
		s.noteSlowLocked(c.Range.ID, slow)
	}
	switch {
	case st == nil || slow > 0 || slices.ContainsFunc(locks, func(l deleting.Lock) bool { return l.Cause == deleting.Deletion }):
		// This is the leader's claim with all its locks, which is what reads rely on. A later claim shows what the
		// Settles have achieved.
		safe.Deleting = &deleting.Claim{Revision: c.Claim.Revision, Locks: locks}
	case safe.Revision > st.safe:
		st.safe = safe.Revision
	default:
		st.waiters = append(st.waiters, settleWaiter{safe, done})
		s.mu.Unlock()
		return
	}
	s.mu.Unlock()
	done(safe)
}

// classify returns the locks of a claim. Transactions count as slow if their bound is below a revision.
func classify(c *router.Claimed, slow ids.Revision) []deleting.Lock {
	locks := make([]deleting.Lock, len(c.Claim.Locked))
	for i, l := range c.Claim.Locked {
		locks[i] = deleting.Lock{Span: l.Span, Final: l.CommitAfter, Cause: deleting.RecentTxn}
		if l.Deleting {
			locks[i].Cause = deleting.Deletion
		} else if l.CommitAfter < slow {
			locks[i].Cause = deleting.SlowTxn
		}
	}
	return locks
}

// settleLocked returns the range's Settle for the locks with one cause, and starts it if necessary. It returns nil if
// the claim has no such locks, or if the node is closing or overloaded.
func (s *Source) settleLocked(c *router.Claimed, locks []deleting.Lock, cause deleting.Cause) *settling {
	if !slices.ContainsFunc(locks, func(l deleting.Lock) bool { return l.Cause == cause }) {
		return nil
	}
	key := settleKeyOf(c, cause)
	if st := s.mu.settling[key]; st != nil {
		return st
	}
	st := &settling{}
	if !s.tasks.Run(func(ctx context.Context) { s.settle(ctx, *c, locks, key, st) }) {
		return nil
	}
	s.mu.settling[key] = st
	return st
}

// settle asks the leader to resolve the locks with the key's cause, or to move them above the claim's revision.
func (s *Source) settle(ctx context.Context, c router.Claimed, locks []deleting.Lock, key settleKey, st *settling) {
	out := watch.Claim{Range: key.id, Revision: c.Claim.Revision}
	c.Claim.Locked = nil
	for _, l := range locks {
		if l.Cause == key.cause {
			c.Claim.Locked = append(c.Claim.Locked, rangegroup.LockedSpan{Span: l.Span, CommitAfter: l.Final})
		} else {
			out.Revision = min(out.Revision, l.Final) // the result is for the whole range
		}
	}
	giveUp := func() { s.settled(key, st, watch.Claim{}, c.Claim.Revision) }
	if key.cause == deleting.RecentTxn {
		defer time.AfterFunc(s.settleWait(), giveUp).Stop()
	}
	var ok bool
	if out.Index, ok = s.client.Settle(ctx, &c); !ok {
		giveUp()
		return
	}
	s.settled(key, st, out, 0)
}

// settled responds to the waiters of a Settle, unless that has happened already. If the Settle has failed or is overdue,
// c is empty, and slow is the revision that it has not reached.
func (s *Source) settled(key settleKey, st *settling, c watch.Claim, slow ids.Revision) {
	s.mu.Lock()
	if s.mu.settling[key] != st {
		s.mu.Unlock()
		return
	}
	delete(s.mu.settling, key)
	if slow > 0 {
		s.noteSlowLocked(key.id, slow)
	}
	s.mu.Unlock()
	for _, w := range st.waiters {
		if c.Revision > w.safe.Revision {
			w.done(c)
		} else {
			w.done(w.safe)
		}
	}
}

// noteSlowLocked records for slowKept that a range's locks are slow if their bounds are below a revision.
func (s *Source) noteSlowLocked(id ids.RangeID, below ids.Revision) {
	slow := s.mu.slow[id]
	if slow.below = max(slow.below, below); slow.expiry != nil {
		slow.expiry.Reset(slowKept)
	} else {
		slow.expiry = time.AfterFunc(slowKept, func() {
			s.mu.Lock()
			defer s.mu.Unlock()
			delete(s.mu.slow, id)
		})
	}
	s.mu.slow[id] = slow
}
