package rangestats

import (
	"bytes"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// The count of a bucket at a past revision is its present count, less the keys created and plus the keys deleted since.
// The newest of those changes are in memory. Older ones are read from the engine, once for each revision.

// recentMax limits the changes that a table remembers, at 24 bytes each.
var recentMax = threshold.New("rangestats.recentMax", 1024, 4)

// pastMax limits the revisions whose counts a bucket caches. Each paginated list in progress needs one.
const pastMax = 16

type history struct {
	recent []change // a ring buffer, in the order of the log
	newest int      // index in recent
	late   uint64   // see Table.Late
}

type change struct {
	bucket   *bucket // it may have been replaced since
	revision ids.Revision
	keys     int64
}

type pastCount struct {
	at   ids.Revision
	keys int64
}

func (h *history) remember(b *bucket, w Write) {
	// Only the recovery of a range can commit a transaction below a revision that was read.
	b.past = slices.DeleteFunc(b.past, func(p pastCount) bool { return p.at >= w.Revision })
	switch n := len(h.recent); {
	case n > 0 && h.recent[h.newest].bucket == b && h.recent[h.newest].revision == w.Revision:
		h.recent[h.newest].keys += w.Keys
	case n < recentMax.Get():
		h.recent, h.newest = append(h.recent, change{b, w.Revision, w.Keys}), n
	default:
		h.newest = (h.newest + 1) % n
		oldest := &h.recent[h.newest]
		oldest.bucket.since = max(oldest.bucket.since, oldest.revision)
		*oldest = change{b, w.Revision, w.Keys}
	}
}

// Late announces a log entry that may bring revisions below those of earlier entries. It must precede the entry's Adds.
func (t *Table) Late(index uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.late = index
}

// Plan says how to count the keys of a span at a revision.
type Plan struct {
	Keys int64  // counted so far
	Walk []Part // the caller must count these itself
	at   ids.Revision
	old  []Part // whole buckets whose changes are not in memory
}

// Part is a span within one bucket.
type Part struct {
	Span ids.Span
	// Unless Bucket is empty, it covers Span and has Keys keys. It may be cheaper to count those outside Span.
	Bucket ids.Span
	Keys   int64
}

// Done reports whether Keys is the result.
func (p *Plan) Done() bool { return len(p.Walk)+len(p.old) == 0 }

// Plan counts as much of a span as it can from memory. The revision must be final for the span. applied is a log
// index that the caller's view has.
func (t *Table) Plan(span ids.Span, at ids.Revision, applied uint64) Plan {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := Plan{at: at}
	if !t.span.Covers(span) { // the range was split meanwhile
		p.Walk = []Part{{Span: span}}
		return p
	}
	buckets := t.overlappingLocked(span)
	later := t.changesAbove(buckets, at)
	for i, b := range buckets {
		keys, ok := b.Keys, b.flags&unknown == 0
		if b.since > at {
			if j := slices.IndexFunc(b.past, func(p pastCount) bool { return p.at == at }); j >= 0 {
				keys = b.past[j].keys
			} else {
				ok = false
			}
		} else if later != nil {
			keys -= later[i]
		}
		own := t.spanLocked(b.index, b.index+1)
		whole := i > 0 && i < len(buckets)-1 || span.Covers(own)
		switch {
		case whole && ok:
			p.Keys += keys
		case whole && b.flags&unknown == 0:
			p.old = append(p.old, Part{Span: own})
		// Outside the span, the revision need not be final, so the table must not have more of it than the view.
		case ok && t.late <= applied:
			p.Walk = append(p.Walk, Part{Span: span.Intersect(own), Bucket: own, Keys: keys})
		default:
			p.Walk = append(p.Walk, Part{Span: span.Intersect(own)})
		}
	}
	return p
}

// changesAbove sums the recent changes of some adjacent buckets above a revision. It returns nil if there are none.
func (h *history) changesAbove(buckets []*bucket, at ids.Revision) []int64 {
	if !slices.ContainsFunc(buckets, func(b *bucket) bool { return b.changed > at }) {
		return nil
	}
	sums := make([]int64, len(buckets))
	for _, c := range h.recent {
		if c.revision <= at {
			continue
		}
		if i := c.bucket.index - buckets[0].index; i >= 0 && i < len(buckets) && buckets[i] == c.bucket {
			sums[i] += c.keys
		}
	}
	return sums
}

// View is one state of the engine.
type View interface {
	// Stored returns the replica's table as it is stored in this state.
	Stored() (*Table, error)
	// Changes calls fn, in key order, for each key that is live only at to (1) or only at from (-1).
	Changes(span ids.Span, from, to ids.Revision, fn func(key []byte, keys int64)) error
}

// Rewind counts the buckets of a plan that need older changes than the table remembers. Only Plan.Walk remains.
// It starts from the stored table, because t may be ahead of the view.
func (t *Table) Rewind(p *Plan, view View) error {
	if len(p.old) == 0 {
		return nil
	}
	stored, err := view.Stored()
	if err != nil {
		return err
	}
	var runs [][]*bucket // adjacent buckets share an iterator
	for _, part := range p.old {
		switch b, n := stored.knownLocked(part.Span), len(runs); {
		case b == nil:
			p.Walk = append(p.Walk, part)
		case n > 0 && runs[n-1][0].index+len(runs[n-1]) == b.index:
			runs[n-1] = append(runs[n-1], b)
		default:
			runs = append(runs, []*bucket{b})
		}
	}
	p.old = nil
	for _, run := range runs {
		newest := p.at
		for _, b := range run {
			newest = max(newest, b.changed)
		}
		span := stored.spanLocked(run[0].index, run[0].index+len(run))
		if err := view.Changes(span, p.at, newest, func(key []byte, keys int64) { run[find(run, key)].Keys -= keys }); err != nil {
			return err
		}
		for _, b := range run {
			p.Keys += b.Keys
			t.cache(stored.spanLocked(b.index, b.index+1), pastCount{p.at, b.Keys})
		}
	}
	return nil
}

// knownLocked returns the bucket with exactly that span, or nil if there is none or it is unknown.
func (t *Table) knownLocked(span ids.Span) *bucket {
	i := find(t.buckets, span.Start)
	if i < 0 || t.buckets[i].flags&unknown != 0 {
		return nil
	}
	if own := t.spanLocked(i, i+1); !bytes.Equal(own.Start, span.Start) || !bytes.Equal(own.End, span.End) {
		return nil
	}
	return t.buckets[i]
}

func (t *Table) cache(span ids.Span, count pastCount) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if b := t.knownLocked(span); b != nil && !slices.Contains(b.past, count) {
		if len(b.past) == pastMax {
			b.past = slices.Delete(b.past, 0, 1)
		}
		b.past = append(b.past, count)
	}
}
