package keycount

import (
	"bytes"
	"math"
	"slices"
	"sync"

	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

// outsideMax limits the versions that are read to count the keys outside a span.
func outsideMax() int { return stepKeys.Get() + stepKeys.Get()/4 }

// recentMax limits the revisions for which a Total remembers how they changed the count. A read of the current
// revision is behind its replica only by what was applied since its claim.
var recentMax = threshold.New("keycount.recentMax", 256, 16)

// Total is the number of live keys of a span. It begins with a scan and then follows the applied writes. Its methods
// may be called concurrently.
//
// Deprecated: replicas store their counts, and pass them to Counter.CountWithin.
type Total struct {
	span ids.Span

	mu      sync.Mutex
	scanned bool
	keys    int64        // with all applied writes
	since   ids.Revision // recent has all changes above it
	recent  []delta      // by revision
	late    uint64       // the last log index that brought the revision of a cross-range transaction
}

// delta is how much a revision has changed the count.
type delta struct {
	rev  ids.Revision
	keys int64
}

// NewTotal returns the total of a span. The caller pins a view for Scan, and passes all later writes to Apply.
//
// Deprecated: replicas store their counts, and pass them to Counter.CountWithin.
func NewTotal(span ids.Span) *Total { return &Total{span: span} }

// Scan counts the keys in the view, until more returns false. newest is the greatest revision that the view is
// expected to have.
func (t *Total) Scan(view View, newest ids.Revision, more func() bool) error {
	// A crash in the middle of a span deletion leaves versions above the applied revision.
	err := view.Versions(t.span, newest, math.MaxInt64, func(_ []byte, v *storage.Version) bool {
		newest = max(newest, v.Mod)
		return more()
	})
	if err != nil {
		return err
	}
	var keys int64
	err = view.Keys(t.span, newest, func([]byte) bool {
		keys++
		return more()
	})
	if err != nil || !more() {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.keys, t.since, t.scanned = t.keys+keys, max(t.since, newest), true
	return nil
}

// Apply counts the write set of the log entry at index. It must be called before the writes are visible. late
// says that the entry may have revisions below those of earlier entries.
func (t *Total) Apply(writes []byte, index uint64, late bool) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if late {
		t.late = index
	}
	return storage.DecodeWrites(writes, func(_ []byte, v *storage.Version) error {
		switch {
		case v.Tombstone:
			t.addLocked(v.Mod, -1)
		case v.Version == 1:
			t.addLocked(v.Mod, 1)
		}
		return nil
	})
}

func (t *Total) addLocked(rev ids.Revision, keys int64) {
	t.keys += keys
	i := len(t.recent)
	for i > 0 && t.recent[i-1].rev > rev {
		i--
	}
	if i > 0 && t.recent[i-1].rev == rev {
		t.recent[i-1].keys += keys
		return
	}
	if t.recent = slices.Insert(t.recent, i, delta{rev, keys}); len(t.recent) >= recentMax.Get() {
		drop := recentMax.Get() / 4
		t.since = max(t.since, t.recent[drop-1].rev)
		t.recent = slices.Delete(t.recent, 0, drop)
	}
}

// Of reports whether t is the total of exactly that span. t may be nil.
func (t *Total) Of(span ids.Span) bool { return t != nil && span.Covers(t.span) && t.span.Covers(span) }

// At returns the number of keys at a revision that is final for the whole span. ok is false if the scan has not
// ended, or if the revision is too old.
func (t *Total) At(at ids.Revision) (keys int64, ok bool) { return t.asOf(at, math.MaxUint64) }

// asOf is At for a state that has applied index, but need not be final. Later entries must not have changed it.
func (t *Total) asOf(at ids.Revision, index uint64) (keys int64, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.scanned || at < t.since || t.late > index {
		return 0, false
	}
	keys = t.keys
	for i := len(t.recent) - 1; i >= 0 && t.recent[i].rev > at; i-- {
		keys -= t.recent[i].keys
	}
	return keys, true
}

// Use lets the counter use the total of its replica, which may be nil. The total must be older than the counter's
// view, and the replica must have applied index before the view was pinned.
func (c *Counter) Use(t *Total, index uint64) { c.total, c.index = t, index }

// Count returns how many keys of a span are live at the counter's revision.
func (c *Counter) Count(span ids.Span) (n int64, err error) {
	if t := c.total; t != nil && t.span.Covers(span) {
		if total, ok := t.asOf(c.at, c.index); ok {
			return c.CountWithin(span, t.span, total)
		}
	}
	return c.CountWithin(span, ids.Span{}, 0)
}

// fromTotal counts a span that has most keys of another, by counting the others. Usually those lie before the
// rest of a list's first page, or beside a prefix.
func (c *Counter) fromTotal(span, around ids.Span, total int64) (keys int64, ok bool, err error) {
	if total <= int64(stepKeys.Get()) {
		return 0, false, nil
	}
	if !bytes.Equal(span.Start, around.Start) && !bytes.Equal(span.End, around.End) {
		// Most spans in the middle of a range are short.
		err := c.view.Keys(span, c.at, func([]byte) bool {
			keys++
			return keys < int64(stepKeys.Get())
		})
		if err != nil || keys < int64(stepKeys.Get()) {
			return keys, true, err
		}
	}
	left := outsideMax() // versions, so that deleted keys count as well
	for _, outside := range []ids.Span{{Start: around.Start, End: span.Start}, {Start: span.End, End: around.End}} {
		var last []byte
		err := c.view.Versions(outside, 0, c.at, func(key []byte, v *storage.Version) bool {
			if !bytes.Equal(key, last) && !v.Tombstone {
				total--
			}
			last = append(last[:0], key...)
			left--
			return left > 0
		})
		if err != nil || left <= 0 {
			return 0, false, err
		}
	}
	return total, true, nil
}
