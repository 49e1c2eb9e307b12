package nodeclaim

import (
	"container/list"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Tenure identifies the registrations that a response of the sequencer confirms. If two responses have the same tenure,
// they belong to one session and no registration was superseded between them. So a range leader that one of them
// confirms is confirmed by the other too. The zero value matches no response.
type Tenure struct{ Session, Standings uint64 }

func (t Tenure) before(o Tenure) bool {
	return t.Session < o.Session || t.Session == o.Session && t.Standings < o.Standings
}

// NoHold is the Progress.Hold of a leader that has no batch in progress and no lock, and so does not limit the node's
// claims.
const NoHold ids.Revision = math.MaxInt64

// Progress is what a leader publishes: every event that it has not applied at Index is above Hold, or gets its
// revision after the leader's next call of Table.Hold.
type Progress struct {
	// Tenure is that of the last sequencer response that confirmed this leader. The zero value excludes the range from
	// the node's claims.
	Tenure Tenure
	Index  uint64
	Hold   ids.Revision
	// Locked says that Hold is the commit-after bound of a transaction, which a claim of the range itself can raise.
	Locked bool
}

const (
	// removedMin is how many removed entries a table keeps at least, for callers that have not seen their removal.
	removedMin = 1024
	// StuckAfter is how long a claim waits for a range whose Progress.Hold does not advance. The range has probably
	// lost its quorum or its disk, and its watchers must look for the next leader.
	StuckAfter = time.Second
)

// Table has the ranges that a node leads, ordered by their last change. The zero value is empty, and is safe for
// concurrent use.
type Table struct {
	mu      sync.Mutex
	at      Cursor
	current ids.Revision // of the newest response
	tenure  Tenure       // of that response
	entries list.List    // of *Entry; the most recently changed is first
	holding map[*Entry]struct{}
	removed int
}

// Entry is a leader of a range. A new term or span needs a new entry. The table's mu guards it.
type Entry struct {
	id   ids.RangeID
	span ids.Span
	Progress
	since     time.Time // when Hold was set
	withdrawn bool      // excluded from claims, because it has held them back too long
	removed   bool
	waiters   []*waiter
	version   uint64
	element   *list.Element
}

// waiter is a request for a claim that waits until a range's Hold advances.
type waiter struct {
	Request
	lockWait time.Duration
	done     func(*Claim)
	on       *Entry // guarded by the table's mu; nil: it does not wait
	timer    *time.Timer
}

// Note records the current revision from a response of the sequencer.
func (t *Table) Note(current ids.Revision, tenure Tenure) {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case t.tenure.before(tenure):
		t.current, t.tenure, t.at.Table = current, tenure, 0
	case t.tenure == tenure:
		t.current = max(t.current, current)
	}
}

// Current returns the revision that a claim reaches if no range holds it back.
func (t *Table) Current() ids.Revision {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.current
}

// Add adds a leader, which is not covered until it publishes.
func (t *Table) Add(id ids.RangeID, span ids.Span) *Entry {
	t.mu.Lock()
	defer t.mu.Unlock()
	e := &Entry{id: id, span: span, Hold: NoHold}
	e.element = t.entries.PushFront(e)
	t.changedLocked(e)
	return e
}

func (t *Table) changedLocked(e *Entry) {
	t.at.Version++
	e.version = t.at.Version
	t.entries.MoveToFront(e.element)
}

// Hold keeps claims from rising until the leader publishes again. A leader without a hold must call it before it asks
// for revisions or takes locks.
func (t *Table) Hold(e *Entry) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.setHoldLocked(e, min(e.Hold, t.current))
}

func (t *Table) setHoldLocked(e *Entry, hold ids.Revision) {
	switch e.Hold = hold; {
	case hold == NoHold:
		delete(t.holding, e)
		return
	case t.holding == nil:
		t.holding = map[*Entry]struct{}{}
	}
	t.holding[e], e.since = struct{}{}, time.Now()
}

// Publish replaces a leader's progress. It may complete calls of Await.
func (t *Table) Publish(e *Entry, p Progress) {
	t.mu.Lock()
	moved := p.Hold != e.Hold
	if p.Tenure != e.Tenure || p.Index != e.Index || moved && e.withdrawn {
		t.changedLocked(e)
	}
	if moved {
		e.withdrawn = false
		t.setHoldLocked(e, p.Hold)
	}
	e.Progress = p
	t.wakeLocked(e)
}

// Remove removes a leader's entry. It may complete calls of Await.
func (t *Table) Remove(e *Entry) {
	t.mu.Lock()
	e.removed = true
	t.setHoldLocked(e, NoHold)
	t.changedLocked(e)
	if t.removed++; t.removed >= max(removedMin, t.entries.Len()/2) {
		for el := t.entries.Front(); el != nil; {
			next := el.Next()
			if el.Value.(*Entry).removed {
				t.entries.Remove(el)
			}
			el = next
		}
		t.removed, t.at.Table = 0, 0
	}
	t.wakeLocked(e)
}

// wakeLocked retries the requests that wait for an entry. It returns without mu.
func (t *Table) wakeLocked(e *Entry) {
	waiters := e.waiters
	e.waiters = nil
	for _, w := range waiters {
		w.on = nil
		w.timer.Stop()
	}
	t.mu.Unlock()
	for _, w := range waiters {
		t.try(w)
	}
}

// Await calls done once with a claim that reaches the needed revision, or Current if that is lower. A range is left out
// of the claim if a transaction holds it back for lockWait, or anything else for StuckAfter. done must not block.
func (t *Table) Await(req Request, lockWait time.Duration, done func(*Claim)) {
	t.try(&waiter{Request: req, lockWait: lockWait, done: done})
}

func (t *Table) try(w *waiter) {
	t.mu.Lock()
	w.Need = min(w.Need, t.current)
	revision, blocker, patience := t.current, (*Entry)(nil), StuckAfter
	for e := range t.holding {
		if !t.coversLocked(e) || !e.span.Overlaps(w.Span) {
			continue
		}
		if e.Hold < w.Need {
			left := StuckAfter - time.Since(e.since)
			if e.Locked {
				left = w.lockWait - time.Since(e.since)
			}
			if left <= 0 {
				e.withdrawn = true
				t.changedLocked(e)
				continue
			}
			if patience = min(patience, left); blocker == nil || e.Hold > blocker.Hold {
				blocker = e // wait for the newest hold: the others will probably end first
			}
		}
		revision = min(revision, e.Hold)
	}
	if blocker != nil {
		w.on, blocker.waiters = blocker, append(blocker.waiters, w)
		w.timer = time.AfterFunc(patience, func() { t.expire(w) })
		t.mu.Unlock()
		return
	}
	c := t.changesLocked(w.Span, w.Since)
	c.Revision = revision
	t.mu.Unlock()
	w.done(c)
}

// expire retries a request that still waits.
func (t *Table) expire(w *waiter) {
	t.mu.Lock()
	e := w.on
	if e != nil {
		w.on, e.waiters = nil, slices.DeleteFunc(e.waiters, func(o *waiter) bool { return o == w })
	}
	t.mu.Unlock()
	if e != nil {
		t.try(w)
	}
}

func (t *Table) coversLocked(e *Entry) bool {
	return !e.removed && !e.withdrawn && e.Tenure == t.tenure && e.Tenure != Tenure{}
}

// changesLocked returns a claim without its revision. Its cost is proportional to the changes since the cursor.
func (t *Table) changesLocked(span ids.Span, since Cursor) *Claim {
	if t.at.Table == 0 {
		// The id is random so that cursors of an earlier process do not match.
		t.at.Table = rand.Uint64() | 1
	}
	if since.Table != t.at.Table {
		since = Cursor{}
	}
	t.at.Version++
	c := &Claim{Since: since, Cursor: t.at}
	for el := t.entries.Front(); el != nil; el = el.Next() {
		e := el.Value.(*Entry)
		if e.version <= since.Version {
			break
		}
		if !e.span.Overlaps(span) {
			continue
		}
		if t.coversLocked(e) {
			c.Changes = append(c.Changes, Range{ID: e.id, Span: e.span, State: Covered, Index: e.Index})
		} else if !c.Full() {
			c.Changes = append(c.Changes, Range{ID: e.id, Span: e.span})
		}
	}
	slices.Reverse(c.Changes)
	return c
}
