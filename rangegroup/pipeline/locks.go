package pipeline

import (
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// The locks of a range, as evaluation sees them. A transaction over several ranges holds its locks from the
// evaluation of its Prepare until the evaluation of the step that ends it. A request of one range holds no
// locks, but waits for those of transactions.
//
// A waiter stays outside the pipeline, because the request that frees its lock has to pass. It continues when
// it conflicts with no holder and no older waiter.
//
// This is wound-wait. A waiter waits for older parties, or for a younger holder. The younger holder is
// wounded: if it waits somewhere itself, its coordinator gives up, and tries again with its old age. So no
// cycle lasts, and the oldest transaction never gives up.

// lock is a span that a party holds or wants: exclusive to write it, shared to rely on what was read there.
type lock struct {
	span      ids.Span
	exclusive bool
}

func (a lock) conflicts(b lock) bool { return (a.exclusive || b.exclusive) && a.span.Overlaps(b.span) }

// party holds locks or waits for them. It is a transaction over several ranges, or a request of one range.
type party struct {
	attempt ids.Attempt // zero for a request of one range
	age     ids.Age
	locks   []lock
	only    *leaseKeys // if set, its span locks cover only these keys
}

func (p *party) plain() bool { return p.attempt == (ids.Attempt{}) }

// rivals reports whether two parties can be in each other's way. Requests of one range hold nothing, so they
// never wait for one another.
func (p *party) rivals(o *party) bool { return p.attempt != o.attempt }

// waiter is a party that waits, with the request that continues after the wait.
type waiter struct {
	party
	p     *Proposal
	since time.Time // when it first had to wait
	told  time.Time // when it last wounded the holders in its way
}

// lockIndex finds the parties whose locks conflict with a lock. Most locks are on single keys.
type lockIndex struct {
	points map[string][]indexed // locks on a single key
	spans  []indexed
}

type indexed struct {
	lock
	of *party
}

func (x *lockIndex) empty() bool { return len(x.points) == 0 && len(x.spans) == 0 }

func (x *lockIndex) add(p *party) {
	for _, l := range p.locks {
		if !l.span.Single() {
			x.spans = append(x.spans, indexed{l, p})
			continue
		}
		if x.points == nil {
			x.points = make(map[string][]indexed)
		}
		k := string(l.span.Start)
		x.points[k] = append(x.points[k], indexed{l, p})
	}
}

func (x *lockIndex) remove(p *party) {
	its := func(i indexed) bool { return i.of == p }
	for _, l := range p.locks {
		if !l.span.Single() {
			x.spans = slices.DeleteFunc(x.spans, its)
			continue
		}
		k := string(l.span.Start)
		if left := slices.DeleteFunc(x.points[k], its); len(left) > 0 {
			x.points[k] = left
		} else {
			delete(x.points, k)
		}
	}
	if x.empty() {
		x.points, x.spans = nil, nil // maps never shrink by themselves
	}
}

// find calls fn for the rivals of p whose locks conflict with one of p's, for some of them several times.
// When fn returns false, find stops and returns false.
func (x *lockIndex) find(p *party, fn func(*party) bool) bool {
	try := func(l lock, list []indexed) bool {
		for i := range list {
			if o := &list[i]; o.conflicts(l) && p.rivals(o.of) && p.collides(l, o) && !fn(o.of) {
				return false
			}
		}
		return true
	}
	for _, l := range p.locks {
		if !try(l, x.spans) {
			return false
		}
		if l.span.Single() {
			if len(x.points) > 0 && !try(l, x.points[string(l.span.Start)]) {
				return false
			}
			continue
		}
		for _, list := range x.points {
			if !try(l, list) {
				return false
			}
		}
	}
	return true
}

// hits reports whether a rival of p has a lock that conflicts with one of p's.
func (x *lockIndex) hits(p *party) bool {
	return !x.empty() && !x.find(p, func(*party) bool { return false })
}

// lockTable holds the locks of a range, and the parties that wait for locks.
type lockTable struct {
	held    lockIndex
	waiting lockIndex
	waiters []*waiter // oldest first
	// freed says that a waiter may be able to continue: a lock was released, or another waiter left.
	freed bool
}

// idle reports whether no request can have to wait.
func (t *lockTable) idle() bool { return t.held.empty() && len(t.waiters) == 0 }

// blocked reports whether a party has to wait.
func (t *lockTable) blocked(p *party) bool {
	if t.held.hits(p) {
		return true
	}
	if t.waiting.empty() {
		return false
	}
	return !t.waiting.find(p, func(o *party) bool { return o.age.Compare(p.age) >= 0 })
}

func (t *lockTable) hold(p *party) { t.held.add(p) }

func (t *lockTable) release(p *party) {
	t.held.remove(p)
	t.freed = true
}

// wait adds a waiter.
func (t *lockTable) wait(w *waiter) {
	i, _ := slices.BinarySearchFunc(t.waiters, w, func(o, w *waiter) int {
		if c := o.age.Compare(w.age); c != 0 {
			return c
		}
		return -1 // behind waiters of the same age
	})
	t.waiters = slices.Insert(t.waiters, i, w)
	t.waiting.add(&w.party)
}

// leaveOneByOne is up to how many waiters that leave at once are removed from the index one by one. For more,
// the index is rebuilt.
const leaveOneByOne = 8

// waits reports whether an attempt's Prepare waits.
func (t *lockTable) waits(a ids.Attempt) bool {
	return slices.ContainsFunc(t.waiters, func(w *waiter) bool { return w.attempt == a })
}

// leave removes the waiters that fn picks, and returns them, oldest first.
func (t *lockTable) leave(fn func(*waiter) bool) (gone []*waiter) {
	t.waiters = slices.DeleteFunc(t.waiters, func(w *waiter) bool {
		if !fn(w) {
			return false
		}
		gone = append(gone, w)
		return true
	})
	if len(gone) <= leaveOneByOne {
		for _, w := range gone {
			t.waiting.remove(&w.party)
		}
	} else { // removing thousands from one key's list one by one takes seconds
		t.waiting = lockIndex{}
		for _, w := range t.waiters {
			t.waiting.add(&w.party)
		}
	}
	t.freed = t.freed || len(gone) > 0
	return gone
}

// grant removes the waiters that need not wait any more, and returns them, oldest first.
func (t *lockTable) grant() []*waiter {
	t.freed = false
	if len(t.waiters) == 0 {
		return nil
	}
	var ahead lockIndex // parties that still wait, and those that are about to hold locks
	granted := t.leave(func(w *waiter) bool {
		free := !t.held.hits(&w.party) && !ahead.hits(&w.party)
		if !free || !w.plain() {
			ahead.add(&w.party)
		}
		return free
	})
	t.freed = false
	return granted
}

// wounded calls fn for each younger holder that a party waits for.
func (t *lockTable) wounded(p *party, fn func(ids.Attempt)) {
	var told []ids.Attempt
	t.held.find(p, func(o *party) bool {
		if o.age.Compare(p.age) > 0 && !slices.Contains(told, o.attempt) {
			told = append(told, o.attempt)
			fn(o.attempt)
		}
		return true
	})
}
