package nodeclaim

import (
	"container/list"
	"math/rand/v2"
	"slices"
	"sync"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Tenure identifies the registrations for which an answer of the sequencer counts. If two answers have the same
// tenure, they belong to one session and no registration was superseded between them. So a range that has passed
// the fence in one of them passes it in the other. The zero value matches no answer.
type Tenure struct{ Session, Standings uint64 }

// removedMin is how many removed entries a table keeps at least, for callers that have not seen their removal.
const removedMin = 1024

// Table has the ranges that a node leads, ordered by their last change. T is what the node needs to reach a
// range's leader. The zero value is empty, and is safe for concurrent use.
type Table[T any] struct {
	mu      sync.Mutex
	at      Cursor
	tenure  Tenure    // of the last call of Changes
	entries list.List // of *Entry[T]; the front has changed last
	removed int
}

// Entry is a leader of a range. A new term or span needs a new entry.
type Entry[T any] struct {
	Owner T

	// These are guarded by the table's mu.
	r       Range
	tenure  Tenure // in which it is idle
	version uint64
	element *list.Element
}

// Add adds a leader, which is busy until SetIdle is called.
func (t *Table[T]) Add(owner T, id ids.RangeID, span ids.Span) *Entry[T] {
	t.mu.Lock()
	defer t.mu.Unlock()
	e := &Entry[T]{Owner: owner, r: Range{ID: id, Span: span, State: Busy}}
	e.element = t.entries.PushFront(e)
	t.changedLocked(e)
	return e
}

func (t *Table[T]) changedLocked(e *Entry[T]) {
	t.at.Version++
	e.version = t.at.Version
	t.entries.MoveToFront(e.element)
}

// SetIdle marks a busy leader as idle, with the end of its log. That is no change: every caller that has seen the
// entry busy gets it again anyway.
func (t *Table[T]) SetIdle(e *Entry[T], index uint64, tenure Tenure) {
	t.mu.Lock()
	defer t.mu.Unlock()
	e.r.State, e.r.Index, e.tenure = Idle, index, tenure
}

// SetBusy must be called before an idle leader begins any work.
func (t *Table[T]) SetBusy(e *Entry[T]) {
	t.mu.Lock()
	defer t.mu.Unlock()
	e.r.State = Busy
	t.changedLocked(e)
}

// Remove ends a leader's entry.
func (t *Table[T]) Remove(e *Entry[T]) {
	t.mu.Lock()
	defer t.mu.Unlock()
	var none T
	e.Owner, e.r.State = none, Uncovered
	t.changedLocked(e)
	if t.removed++; t.removed < max(removedMin, t.entries.Len()/2) {
		return
	}
	for el := t.entries.Front(); el != nil; {
		next := el.Next()
		if el.Value.(*Entry[T]).r.State == Uncovered {
			t.entries.Remove(el)
		}
		el = next
	}
	t.removed, t.at.Table = 0, 0
}

// Pending is a range of a Claim that is not idle. Only its leader can tell whether the claim covers it.
type Pending[T any] struct {
	Owner T
	Entry *Entry[T]
	Range *Range // in the claim; Uncovered until the caller changes it
}

// Changes returns the claim for an answer of the sequencer, without its revision. It must be called after the
// answer has arrived. Its cost is proportional to the changes since the cursor.
func (t *Table[T]) Changes(span ids.Span, since Cursor, tenure Tenure) (*Claim, []Pending[T]) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.at.Table == 0 || tenure != t.tenure {
		// The id is random so that cursors of an earlier process do not match.
		t.at.Table, t.tenure = rand.Uint64()|1, tenure
	}
	if since.Table != t.at.Table {
		since = Cursor{}
	}
	t.at.Version++
	c := &Claim{Since: since, Cursor: t.at}
	var changed []*Entry[T]
	for el := t.entries.Front(); el != nil; el = el.Next() {
		e := el.Value.(*Entry[T])
		if e.version <= since.Version {
			break
		}
		if e.r.Span.Overlaps(span) && (e.r.State != Uncovered || !c.Full()) {
			changed = append(changed, e)
		}
	}
	slices.Reverse(changed)
	c.Changes = make([]Range, len(changed))
	var pending []Pending[T]
	for i, e := range changed {
		c.Changes[i] = e.r
		if e.r.State != Uncovered && !e.idleLocked(tenure) {
			c.Changes[i].State = Uncovered
			pending = append(pending, Pending[T]{Owner: e.Owner, Entry: e, Range: &c.Changes[i]})
			t.changedLocked(e) // the next claim has to list it again
		}
	}
	return c, pending
}

func (e *Entry[T]) idleLocked(tenure Tenure) bool { return e.r.State == Idle && e.tenure == tenure }
