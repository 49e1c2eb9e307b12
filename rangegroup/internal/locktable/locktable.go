// Package locktable holds the locks of one range and the requests that wait for them.
//
// A cross-range transaction holds its locks from the evaluation of its Prepare until the evaluation of the step that
// ends it. A single-range request holds no locks, but waits for those of transactions. A waiter stays outside the
// leader's pipeline, so that the request that frees its lock can pass. It continues when it conflicts with no holder
// and no older waiter.
//
// Deadlocks are prevented by wound-wait. A waiter waits for older parties, and wounds younger holders. If a wounded
// transaction is itself waiting somewhere, its coordinator aborts the attempt and retries with the same age. So no
// cycle lasts, and the oldest transaction is never aborted.
package locktable

import (
	"slices"

	"github.com/pontoon-kv/pontoon/internal/spanindex"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Lock is a span that a party holds or wants: exclusive to write it, shared to rely on what was read there.
type Lock struct {
	Span      ids.Span
	Exclusive bool
}

func (a Lock) conflicts(b Lock) bool { return (a.Exclusive || b.Exclusive) && a.Span.Overlaps(b.Span) }

// Sorted are locks that can be searched by key in logarithmic time.
type Sorted struct {
	locks []Lock
	byKey spanindex.List
}

// Sort indexes locks, which must not change afterward.
func Sort(locks []Lock) *Sorted {
	return &Sorted{locks: locks, byKey: spanindex.NewList(len(locks), func(i int) ids.Span { return locks[i].Span })}
}

// Any reports whether a lock overlaps a span, and matches.
func (s *Sorted) Any(span ids.Span, matches func(Lock) bool) bool {
	for i := range s.byKey.Overlapping(span) {
		if matches(s.locks[i]) {
			return true
		}
	}
	return false
}

// Party holds locks or waits for them. It is a cross-range transaction or a single-range request.
type Party struct {
	Attempt ids.Attempt // zero for a single-range request
	Age     ids.Age
	Locks   []Lock
	Only    LeaseKeys // if set, its span locks cover only these keys
}

// LeaseKeys are the keys of one lease, to which a party narrows its span locks.
type LeaseKeys interface {
	// Overlaps reports whether a span contains one of the keys. A deleted key counts until its tombstone is applied.
	Overlaps(ids.Span) bool
}

// narrowed reports whether a lock of the party covers only the keys of a lease.
func (p *Party) narrowed(l Lock) bool {
	return p.Only != nil && !l.Span.Single()
}

// Reaches reports whether a lock of the party covers a key of a span that it overlaps. No key can be added to a
// narrowed lock, because the party also has the exclusive lock of the lease.
func (p *Party) Reaches(l Lock, span ids.Span) bool {
	return !p.narrowed(l) || p.Only.Overlaps(l.Span.Intersect(span))
}

// collides reports whether a lock of the party and an overlapping lock of another have a key in common. Different
// leases have none, and parties of the same lease conflict on its lock.
func (p *Party) collides(l Lock, o *indexed) bool {
	return !(p.narrowed(l) && o.of.narrowed(o.Lock)) && p.Reaches(l, o.Span) && o.of.Reaches(o.Lock, l.Span)
}

// Plain reports whether the party is a single-range request, which waits for locks but never holds any.
func (p *Party) Plain() bool { return p.Attempt == (ids.Attempt{}) }

// rivals reports whether two parties can block each other. Single-range requests hold nothing, so they never do.
func (p *Party) rivals(o *Party) bool { return p.Attempt != o.Attempt }

// Waiter is a party that waits, with the request that continues after the wait.
type Waiter[R any] struct {
	Party
	Request R
}

// lockIndex finds the parties whose locks conflict with a lock. Most locks are on single keys.
type lockIndex struct {
	points map[string][]indexed // locks on a single key
	spans  []indexed
	locks  int // in both
}

type indexed struct {
	Lock
	of *Party
}

func (x *lockIndex) empty() bool { return len(x.points) == 0 && len(x.spans) == 0 }

func (x *lockIndex) add(p *Party) {
	x.locks += len(p.Locks)
	for _, l := range p.Locks {
		if !l.Span.Single() {
			x.spans = append(x.spans, indexed{l, p})
			continue
		}
		if x.points == nil {
			x.points = make(map[string][]indexed)
		}
		k := string(l.Span.Start)
		x.points[k] = append(x.points[k], indexed{l, p})
	}
}

func (x *lockIndex) remove(p *Party) {
	its := func(i indexed) bool { return i.of == p }
	x.locks -= len(p.Locks)
	if slices.ContainsFunc(p.Locks, func(l Lock) bool { return !l.Span.Single() }) {
		x.spans = slices.DeleteFunc(x.spans, its)
	}
	for _, l := range p.Locks {
		if !l.Span.Single() {
			continue
		}
		k := string(l.Span.Start)
		if left := slices.DeleteFunc(x.points[k], its); len(left) > 0 {
			x.points[k] = left
		} else {
			delete(x.points, k)
		}
	}
	if x.empty() {
		*x = lockIndex{} // maps never shrink by themselves
	}
}

// find calls fn for each rival of p that has a conflicting lock, possibly more than once. It stops and returns false
// when fn does.
func (x *lockIndex) find(p *Party, fn func(*Party) bool) bool {
	if x.worthSorting(p) {
		return x.findAmongMany(p, fn)
	}
	try := func(l Lock, list []indexed) bool {
		for i := range list {
			if o := &list[i]; o.conflicts(l) && p.rivals(o.of) && p.collides(l, o) && !fn(o.of) {
				return false
			}
		}
		return true
	}
	for _, l := range p.Locks {
		if !try(l, x.spans) {
			return false
		}
		if l.Span.Single() {
			if len(x.points) > 0 && !try(l, x.points[string(l.Span.Start)]) {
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

// sortCost is how many comparisons per lock cost about as much as findAmongMany.
var sortCost = threshold.New("locktable.sortCost", 64, 1)

// worthSorting reports whether find would make too many comparisons. It compares each lock on a span with all locks of the
// other side, and a nested Txn can have 50,000.
func (x *lockIndex) worthSorting(p *Party) bool {
	comparisons := 0
	for _, l := range p.Locks {
		if l.Span.Single() {
			comparisons += len(x.spans)
		} else {
			comparisons += x.locks
		}
	}
	return comparisons > sortCost.Get()*(len(p.Locks)+x.locks)
}

// findAmongMany is find in O(n log n). It sorts the party's locks, and looks up each lock of the index in them.
func (x *lockIndex) findAmongMany(p *Party, fn func(*Party) bool) bool {
	all := Sort(p.Locks)
	exclusive := Sort(slices.DeleteFunc(slices.Clone(p.Locks), func(l Lock) bool { return !l.Exclusive }))
	try := func(list []indexed) bool {
		for i := range list {
			o := &list[i]
			own := exclusive
			if o.Exclusive {
				own = all
			}
			if p.rivals(o.of) && own.Any(o.Span, func(l Lock) bool { return p.collides(l, o) }) && !fn(o.of) {
				return false
			}
		}
		return true
	}
	for _, list := range x.points {
		if !try(list) {
			return false
		}
	}
	return try(x.spans)
}

// hits reports whether a rival of p has a lock that conflicts with one of p's.
func (x *lockIndex) hits(p *Party) bool {
	return !x.empty() && !x.find(p, func(*Party) bool { return false })
}

// Table holds the locks of a range, and the parties that wait for locks.
type Table[R any] struct {
	held    lockIndex
	waiting lockIndex
	waiters []*Waiter[R] // oldest first
	// freed is set when a waiter may be able to continue: a lock was released, or another waiter left.
	freed bool
}

// Idle reports whether no request can have to wait.
func (t *Table[R]) Idle() bool { return t.held.empty() && len(t.waiters) == 0 }

// Blocked reports whether a party has to wait.
func (t *Table[R]) Blocked(p *Party) bool {
	if t.held.hits(p) {
		return true
	}
	if t.waiting.empty() {
		return false
	}
	return !t.waiting.find(p, func(o *Party) bool { return o.Age.Compare(p.Age) >= 0 })
}

// Contested reports whether a transaction of another coordinator than the attempt's holds or awaits a conflicting lock. To take
// constant time, it considers only locks on single keys.
func (t *Table[R]) Contested(a ids.Attempt, l Lock) bool {
	if !l.Span.Single() {
		return false
	}
	contests := func(o indexed) bool {
		return o.conflicts(l) && !o.of.Plain() && o.of.Attempt.Node != a.Node
	}
	held := t.held.points[string(l.Span.Start)]
	awaited := t.waiting.points[string(l.Span.Start)]
	return slices.ContainsFunc(held, contests) || slices.ContainsFunc(awaited, contests)
}

// Hold acquires the locks of a party that is not blocked.
func (t *Table[R]) Hold(p *Party) { t.held.add(p) }

// Release is the inverse of Hold.
func (t *Table[R]) Release(p *Party) {
	t.held.remove(p)
	t.freed = true
}

// Wait adds a waiter.
func (t *Table[R]) Wait(w *Waiter[R]) {
	i, _ := slices.BinarySearchFunc(t.waiters, w, func(o, w *Waiter[R]) int {
		if c := o.Age.Compare(w.Age); c != 0 {
			return c
		}
		return -1 // behind waiters of the same age
	})
	t.waiters = slices.Insert(t.waiters, i, w)
	t.waiting.add(&w.Party)
}

// leaveOneByOne is the most waiters that Leave removes from the index individually. For more, it rebuilds the index.
const leaveOneByOne = 8

// Waits reports whether an attempt's Prepare waits.
func (t *Table[R]) Waits(a ids.Attempt) bool {
	return slices.ContainsFunc(t.waiters, func(w *Waiter[R]) bool { return w.Attempt == a })
}

// Leave removes the waiters for which fn is true, and returns them, oldest first.
func (t *Table[R]) Leave(fn func(*Waiter[R]) bool) (gone []*Waiter[R]) {
	t.waiters = slices.DeleteFunc(t.waiters, func(w *Waiter[R]) bool {
		if !fn(w) {
			return false
		}
		gone = append(gone, w)
		return true
	})
	if len(gone) <= leaveOneByOne {
		for _, w := range gone {
			t.waiting.remove(&w.Party)
		}
	} else { // removing thousands from one key's list one by one takes seconds
		t.waiting = lockIndex{}
		for _, w := range t.waiters {
			t.waiting.add(&w.Party)
		}
	}
	t.freed = t.freed || len(gone) > 0
	return gone
}

// Grant removes the waiters that need not wait any more, and returns them, oldest first.
func (t *Table[R]) Grant() []*Waiter[R] {
	t.freed = false
	if len(t.waiters) == 0 {
		return nil
	}
	var ahead lockIndex // parties that still wait, and those that are about to hold locks
	granted := t.Leave(func(w *Waiter[R]) bool {
		free := !t.held.hits(&w.Party) && !ahead.hits(&w.Party)
		if !free || !w.Plain() {
			ahead.add(&w.Party)
		}
		return free
	})
	t.freed = false
	return granted
}

// Wounded calls fn for each younger holder that a party waits for.
func (t *Table[R]) Wounded(p *Party, fn func(ids.Attempt)) {
	var told []ids.Attempt
	t.held.find(p, func(o *Party) bool {
		if o.Age.Compare(p.Age) > 0 && !slices.Contains(told, o.Attempt) {
			told = append(told, o.Attempt)
			fn(o.Attempt)
		}
		return true
	})
}

// Waiters returns the waiters, oldest first. The caller must not modify the slice.
func (t *Table[R]) Waiters() []*Waiter[R] { return t.waiters }

// Wake makes GrantDue true. Call it when a granted waiter leaves without taking its locks, because younger waiters
// may be queued behind it, and when a narrowed lock has lost keys.
func (t *Table[R]) Wake() { t.freed = true }

// GrantDue reports whether Grant may find a waiter that can continue.
func (t *Table[R]) GrantDue() bool { return t.freed }

// BlockedBy counts the waiters that conflict with a party.
func (t *Table[R]) BlockedBy(p *Party) (n int) {
	var its lockIndex
	its.add(p)
	for _, w := range t.waiters {
		if its.hits(&w.Party) {
			n++
		}
	}
	return n
}
