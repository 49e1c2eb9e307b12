package rangefeed

import (
	"context"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/deleting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/router/rangeclient"
	"github.com/pontoon-kv/pontoon/watch"
)

// settleWait is how long a watcher's claim waits for an undecided transaction. After that it is answered with
// the revision that is safe without the transaction.
const settleWait = 100 * time.Millisecond

// settling is a Settle in progress for watchers, which covers the transaction locks of a whole range.
type settling struct {
	safe    ids.Revision // the greatest revision that was reported to watchers meanwhile
	waiters []*settleWaiter
}

// settleKey identifies the claims that can share a Settle. Another generation of the range may have other keys.
type settleKey struct {
	id         ids.RangeID
	generation ids.Generation
}

func settleKeyOf(c *rangeclient.Claimed) settleKey { return settleKey{c.Range.ID, c.Range.Generation} }

// settleWaiter is a watcher's request for a claim that waits for a Settle, because the revision below the locks is not
// new.
type settleWaiter struct {
	safe watch.Claim
	once sync.Once
	done func(watch.Claim)
}

func (w *settleWaiter) answer(c watch.Claim) {
	w.once.Do(func() {
		if c.Revision < w.safe.Revision {
			c = w.safe
		}
		w.done(c)
	})
}

// Resolve implements watch.Source. The part of a claim below undecided transactions is answered at once. If
// that part contains nothing new, the answer waits for the leader's Settle.
func (s *Source) Resolve(ranges []*ids.Descriptor, done func(watch.Claim)) {
	s.hurry()
	s.client.Claims(ranges, func(c *rangeclient.Claimed) { s.claimed(c, done) })
}

func (s *Source) claimed(c *rangeclient.Claimed, done func(watch.Claim)) {
	id := c.Range.ID
	if c.Err != nil {
		done(s.withoutLeader(c.Range, c.Err))
		return
	}
	s.monitor.observe(c)
	c, deletions := withoutDeletions(c)
	decided := c.Claim.Safe()
	safe := withDeletions(watch.Claim{Range: id, Revision: decided, Index: c.Claim.Index, By: c.By}, deletions)
	if decided == c.Claim.Revision {
		done(safe)
		return
	}
	s.mu.Lock()
	st := s.mu.settling[settleKeyOf(c)]
	begin := st == nil
	if begin {
		st = &settling{}
		s.mu.settling[settleKeyOf(c)] = st
	}
	var w *settleWaiter
	if decided > st.safe {
		st.safe = decided
	} else {
		w = &settleWaiter{safe: safe, done: done}
		st.waiters = append(st.waiters, w)
	}
	s.mu.Unlock()
	if w == nil {
		done(safe)
	} else {
		time.AfterFunc(settleWait, func() { w.answer(w.safe) })
	}
	if begin && !s.tasks.Run(func(ctx context.Context) { s.settle(ctx, c, deletions, st) }) {
		s.settled(settleKeyOf(c), st, watch.Claim{Range: id})
	}
}

// withoutDeletions separates the locks of large deletions from a claim. A Settle would wait for their end.
func withoutDeletions(c *rangeclient.Claimed) (_ *rangeclient.Claimed, deletions []deleting.Lock) {
	if len(c.Claim.Locked) == 0 {
		return c, nil
	}
	rest := *c
	rest.Claim.Locked = nil
	for _, l := range c.Claim.Locked {
		if l.Deleting {
			deletions = append(deletions, deleting.Lock{Span: l.Span, Final: l.CommitAfter})
		} else {
			rest.Claim.Locked = append(rest.Claim.Locked, l)
		}
	}
	return &rest, deletions
}

// withDeletions turns a claim that holds only outside of some deletions into one for the whole range.
func withDeletions(c watch.Claim, deletions []deleting.Lock) watch.Claim {
	if len(deletions) > 0 {
		c.Deleting = &deleting.Claim{Revision: c.Revision, Locks: deletions}
		c.Revision = c.Deleting.Final(ids.UserSpace)
	}
	return c
}

// settle asks the leader to resolve each lock that a claim lists, or to move it above the claim's revision.
func (s *Source) settle(ctx context.Context, c *rangeclient.Claimed, deletions []deleting.Lock, st *settling) {
	out := watch.Claim{Range: c.Range.ID}
	if index, ok := s.client.Settle(ctx, c); ok {
		out.Revision, out.Index = c.Claim.Revision, index
		out = withDeletions(out, deletions)
	}
	s.settled(settleKeyOf(c), st, out)
}

// settled ends a Settle and answers its waiters. If the Settle has failed, c has revision 0.
func (s *Source) settled(key settleKey, st *settling, c watch.Claim) {
	s.mu.Lock()
	delete(s.mu.settling, key)
	waiters := st.waiters
	s.mu.Unlock()
	for _, w := range waiters {
		w.answer(c)
	}
}
