// Package rangestats keeps the statistics of one replica: its live keys and its size, in buckets of about a MiB.
// Counts, range sizes, split keys and quota usage are sums of buckets.
//
// The replica passes every version that it applies to Table.Add, and stores the result of Table.Save in the same
// batch. Neither reads anything. A bucket is scanned only if it is unknown, or has doubled and must be divided.
//
// The key count of a known bucket is exact. So is its size, unless a garbage collection was interrupted or repeated.
// Replicas of one range may have different buckets, so statistics are never replicated or hashed.
package rangestats

import (
	"bytes"
	"cmp"
	"slices"
	"sort"
	"sync"
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// bucketBytes is the least size of a new bucket. A count reads at most the two buckets at the ends of its span, and a
// bucket takes about 200 bytes of memory.
var bucketBytes = threshold.New("rangestats.bucketBytes", 1<<20, 256)

// bucketsWanted is the number of buckets from which they grow with the table. Each division of a bucket rewrites the whole
// table, so with a fixed size, the cost of filling a range would grow with the square of its size.
const bucketsWanted = 4096

// Sum is the content of a span.
type Sum struct {
	Keys  int64 // live keys
	Bytes int64 // of all versions and tombstones, before compression
	// Live is the part of Bytes that no compaction can remove. It is an estimate if writes do not say what they replace.
	Live int64
}

func (s *Sum) add(o Sum) { s.Keys, s.Bytes, s.Live = s.Keys+o.Keys, s.Bytes+o.Bytes, s.Live+o.Live }

// subtract keeps the sum plausible even if it was only an estimate.
func (s *Sum) subtract(o Sum) {
	s.Keys, s.Bytes = max(s.Keys-o.Keys, 0), max(s.Bytes-o.Bytes, 0)
	s.Live = min(max(s.Live-o.Live, 0), s.Bytes)
}

// The flags of a bucket. They are stored.
const (
	unknown   = 1 << iota // the sum is a guess, and the bucket must be scanned
	estimated             // Keys is exact, but Bytes may not be
	outdated              // Keys is exact, but the bucket must be scanned to correct its size
)

// bucket has the statistics of the keys from start to the next bucket.
type bucket struct {
	start []byte
	Sum
	flags   int64
	changed ids.Revision // no greater revision has created or deleted a key
	scanned int64        // the least Bytes since the last scan

	// The other fields are not stored.
	index int          // in Table.buckets
	dirty bool         // it is in Table.dirty
	edge  bool         // a quota begins or ends at start
	since ids.Revision // Table.recent has all of its changes above this revision
	past  []pastCount
}

// dueLocked reports whether a bucket needs a scan. One with a single large key cannot be divided, so it must double first.
func (t *Table) dueLocked(b *bucket) bool {
	return b.flags&(unknown|outdated) != 0 || b.Bytes > 2*max(t.bucketSize, b.scanned)
}

// clone returns a bucket with the same stored fields, and without history.
func (b *bucket) clone() *bucket {
	return &bucket{start: b.start, Sum: b.Sum, flags: b.flags, changed: b.changed, scanned: b.scanned, edge: b.edge, since: b.changed}
}

// Write is the effect of one stored version.
type Write struct {
	Revision ids.Revision
	Keys     int64 // 1 if it creates its key, and -1 if it deletes it
	Bytes    int64
	Replaces int64 // the size of the live version that it supersedes; 0 if unknown
}

// KeysAdded returns how a version with that number in a log entry changes the count of live keys.
func KeysAdded(tombstone bool, version int64) int64 {
	switch {
	case tombstone:
		return -1
	case version == 1:
		return 1
	}
	return 0
}

func (b *bucket) apply(w Write) {
	b.Bytes += w.Bytes
	switch {
	case w.Keys > 0:
		b.Live += w.Bytes
	case w.Keys == 0 && w.Replaces > 0:
		b.Live += w.Bytes - min(w.Replaces, b.Live)
	case w.Keys < 0 && b.Keys > 0:
		b.Live -= min(cmp.Or(w.Replaces, b.Live/b.Keys), b.Live)
	}
	if w.Keys != 0 {
		b.Keys, b.changed = b.Keys+w.Keys, max(b.changed, w.Revision)
	}
}

// find returns the index of the bucket that has a key, or -1 if the key precedes them all.
func find(buckets []*bucket, key []byte) int {
	return sort.Search(len(buckets), func(i int) bool { return bytes.Compare(buckets[i].start, key) > 0 }) - 1
}

// Table has the statistics of one replica. Its methods may be called concurrently.
type Table struct {
	due atomic.Bool // a bucket may need a scan

	mu      sync.Mutex // guards all other fields
	span    ids.Span
	buckets []*bucket // they tile span
	// bucketSize is the size of a new bucket. It is updated whenever buckets are replaced.
	bucketSize int64
	written    int64 // bytes added since the table was made
	scan       *Scan // in progress, or nil
	history
	journal
	collections
}

// Unknown returns the table of a span that has yet to be scanned.
func Unknown(span ids.Span) *Table {
	return newTable(span, []*bucket{{start: span.Start, flags: unknown}})
}

func newTable(span ids.Span, buckets []*bucket) *Table {
	t := &Table{span: span}
	t.replaceLocked(0, 0, buckets...)
	return t
}

// replaceLocked replaces the buckets [i, j) with new ones, and abandons a scan in progress.
func (t *Table) replaceLocked(i, j int, with ...*bucket) {
	t.buckets = slices.Replace(t.buckets, i, j, with...)
	t.rearrangedLocked()
	for _, b := range with {
		b.since = b.changed
		if t.dueLocked(b) {
			t.due.Store(true)
		}
	}
}

// rearrangedLocked follows every change of the list of buckets.
func (t *Table) rearrangedLocked() {
	var total int64
	for i, b := range t.buckets {
		b.index = i
		total += b.Bytes
	}
	t.bucketSize = max(int64(bucketBytes.Get()), total/bucketsWanted)
	t.scan = nil
	t.room = 0
}

// spanLocked returns the span of the buckets [i, j).
func (t *Table) spanLocked(i, j int) ids.Span {
	if j == len(t.buckets) {
		return ids.Span{Start: t.buckets[i].start, End: t.span.End}
	}
	return ids.Span{Start: t.buckets[i].start, End: t.buckets[j].start}
}

// overlappingLocked returns the buckets that have keys of a span.
func (t *Table) overlappingLocked(span ids.Span) []*bucket {
	if span = span.Intersect(t.span); span.Empty() {
		return nil
	}
	last := find(t.buckets, span.End)
	if bytes.Equal(t.buckets[last].start, span.End) {
		last--
	}
	return t.buckets[find(t.buckets, span.Start) : last+1]
}

// Add counts a version. It must be called before the version is visible.
func (t *Table) Add(key []byte, w Write) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.span.Contains(key) {
		return
	}
	b := t.buckets[find(t.buckets, key)]
	b.apply(w)
	t.written += w.Bytes
	t.touchLocked(b)
	if w.Keys != 0 {
		t.remember(b, w)
	}
	if t.scan != nil && !t.scan.follow(key, w) {
		t.scan = nil
	}
}

// touchLocked follows every change of a bucket's stored fields.
func (t *Table) touchLocked(b *bucket) {
	if !b.dirty {
		b.dirty, t.dirty = true, append(t.dirty, b)
	}
	if t.dueLocked(b) {
		t.due.Store(true)
	}
}

// Invalidate has a span scanned again, because its keys have changed in a way that the table could not follow. The
// next Save returns the whole table.
func (t *Table) Invalidate(span ids.Span) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.flagLocked(span, unknown)
	t.scan, t.room = nil, 0
}

func (t *Table) flagLocked(span ids.Span, flags int64) {
	for _, b := range t.overlappingLocked(span) {
		b.flags |= flags
		t.touchLocked(b)
	}
}

// cutLocked makes a key of the table's span the start of a bucket, and returns that bucket.
func (t *Table) cutLocked(key []byte) *bucket {
	b := t.buckets[find(t.buckets, key)]
	if bytes.Equal(b.start, key) {
		return b
	}
	left, right := b.clone(), b.clone()
	right.start, right.edge, right.Sum = bytes.Clone(key), false, Sum{b.Keys / 2, b.Bytes / 2, b.Live / 2}
	left.subtract(right.Sum)
	if b.Sum != (Sum{}) {
		left.flags, right.flags = unknown, unknown
	}
	t.replaceLocked(b.index, b.index+1, left, right)
	return right
}

// Split removes the keys from key on, and returns their table.
func (t *Table) Split(key []byte) *Table {
	t.mu.Lock()
	defer t.mu.Unlock()
	first := t.cutLocked(key)
	right := newTable(ids.Span{Start: first.start, End: t.span.End}, cloneAll(t.buckets[first.index:]))
	t.span.End = first.start
	t.replaceLocked(first.index, len(t.buckets))
	return right
}

// Absorb adds the buckets of the right neighbor, which must not apply any more writes.
func (t *Table) Absorb(right *Table) {
	right.mu.Lock()
	end, buckets := right.span.End, cloneAll(right.buckets)
	right.mu.Unlock()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.span.End = end
	t.replaceLocked(len(t.buckets), len(t.buckets), buckets...)
	t.coalesceLocked()
}

func cloneAll(buckets []*bucket) []*bucket {
	out := make([]*bucket, len(buckets))
	for i, b := range buckets {
		out[i] = b.clone()
	}
	return out
}

// coalesceLocked joins small neighbors, so that the number of buckets follows the size of the data.
func (t *Table) coalesceLocked() {
	if t.scan != nil {
		return
	}
	joined := false
	for i := len(t.buckets) - 1; i > 0; i-- {
		left, right := t.buckets[i-1], t.buckets[i]
		needsScan := t.dueLocked(left) || t.dueLocked(right)
		small := left.Bytes+right.Bytes <= t.bucketSize/2
		if right.edge || needsScan || !small {
			continue
		}
		both := left.clone()
		both.add(right.Sum)
		both.flags = left.flags | right.flags
		both.changed = max(left.changed, right.changed)
		both.since = both.changed
		t.buckets[i-1] = both
		t.buckets[i] = nil
		joined = true
	}
	if joined {
		t.buckets = slices.DeleteFunc(t.buckets, func(b *bucket) bool { return b == nil })
		t.rearrangedLocked()
	}
}
