package rangefeed

import (
	"context"
	"sync"
	"time"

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
	safe := watch.Claim{Range: id, Revision: c.Claim.Safe(), Index: c.Claim.Index, By: c.By}
	if safe.Revision == c.Claim.Revision {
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
	if safe.Revision > st.safe {
		st.safe = safe.Revision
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
	if begin && !s.tasks.Run(func(ctx context.Context) { s.settle(ctx, c, st) }) {
		s.settled(settleKeyOf(c), st, watch.Claim{Range: id})
	}
}

// settle asks the leader to resolve each lock that a claim lists, or to move it above the claim's revision.
func (s *Source) settle(ctx context.Context, c *rangeclient.Claimed, st *settling) {
	out := watch.Claim{Range: c.Range.ID}
	if index, ok := s.client.Settle(ctx, c); ok {
		out.Revision, out.Index = c.Claim.Revision, index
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
