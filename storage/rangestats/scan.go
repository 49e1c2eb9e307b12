package rangestats

import (
	"bytes"
	"fmt"
	"math"
	"slices"
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

const (
	// scanBuckets is the size of one scan, in buckets. Short scans pin no view for long, and their results are stored.
	scanBuckets = 4
	// followBytesMax limits the memory for the writes that are applied during a scan. With more, the scan is repeated.
	followBytesMax = 16 << 20
	// nameMax is how much of its first key a bucket's start keeps beyond what it needs, so that split keys can name
	// whole directories.
	nameMax = 64
)

// Builder makes buckets from all versions of a span.
type Builder struct {
	span    ids.Span
	buckets []*bucket
	starts  [][]byte // of buckets that must follow
	size    int64    // at which a bucket is full
	limit   int64    // of bytes, after which it ends the span at the next boundary
	bytes   int64
	last    []byte

	// History gets the bytes of all versions up to HistoryUpTo.
	HistoryUpTo ids.Revision
	History     int64
}

// NewBuilder returns a builder for a whole replica.
func NewBuilder(span ids.Span) *Builder {
	return &Builder{span: span, buckets: []*bucket{{start: span.Start}}, size: int64(bucketBytes.Get()), limit: math.MaxInt64}
}

// builderLocked returns a builder for the buckets [i, j) that keeps their boundaries.
func (t *Table) builderLocked(i, j int) *Builder {
	u := NewBuilder(t.spanLocked(i, j))
	u.size = t.bucketSize
	for _, b := range t.buckets[i+1 : j] {
		u.starts = append(u.starts, b.start)
	}
	return u
}

// Span returns the keys that the builder expects.
func (u *Builder) Span() ids.Span { return u.span }

// Bytes returns the size of the versions so far.
func (u *Builder) Bytes() int64 { return u.bytes }

// Older reports whether the next version of a key is not its newest, so that Add ignores whether it is a tombstone.
func (u *Builder) Older(key []byte) bool { return bytes.Equal(key, u.last) }

// Add takes the next version: keys in order, and each key's versions from new to old. It returns false if it takes no
// more.
func (u *Builder) Add(key []byte, revision ids.Revision, size int, tombstone bool) (more bool) {
	newest := !u.Older(key)
	if newest && !u.advance(key) {
		return false
	}
	b := u.buckets[len(u.buckets)-1]
	if newest && !tombstone {
		b.Keys, b.Live = b.Keys+1, b.Live+int64(size)
	}
	if revision <= u.HistoryUpTo {
		u.History += int64(size)
	}
	u.bytes, b.Bytes = u.bytes+int64(size), b.Bytes+int64(size)
	b.changed, b.scanned = max(b.changed, revision), b.Bytes
	return true
}

// advance opens the bucket for a new key. It returns false if it has ended the span instead.
func (u *Builder) advance(key []byte) bool {
	u.pass(key)
	if u.buckets[len(u.buckets)-1].Bytes >= u.size {
		u.buckets = append(u.buckets, &bucket{start: bytes.Clone(key[:min(len(key), sharedLen(u.last, key)+nameMax)])})
	}
	if n := len(u.buckets) - 1; u.bytes >= u.limit && u.buckets[n].Bytes == 0 {
		u.span.End, u.buckets, u.starts = u.buckets[n].start, u.buckets[:n], nil
		return false
	}
	u.last = append(u.last[:0], key...)
	return true
}

// pass opens the required buckets up to a key.
func (u *Builder) pass(key []byte) {
	for ; len(u.starts) > 0 && bytes.Compare(u.starts[0], key) <= 0; u.starts = u.starts[1:] {
		u.buckets = append(u.buckets, &bucket{start: u.starts[0]})
	}
}

func sharedLen(a, b []byte) (n int) {
	for n < len(a) && n < len(b) && a[n] == b[n] {
		n++
	}
	return n
}

// Table returns the result of NewBuilder.
func (u *Builder) Table() *Table { return newTable(u.span, u.buckets) }

// Scan rebuilds some buckets from a view, while the replica continues to apply writes.
type Scan struct {
	*Builder
	behind atomic.Bool

	// These are guarded by the table's mutex.
	followed ids.Span
	writes   []keyWrite // applied after the view
	memory   int
	flags    int64 // for the new buckets
}

type keyWrite struct {
	key []byte
	Write
}

// follow records a write that the view lacks. It returns false if there are too many.
func (s *Scan) follow(key []byte, w Write) bool {
	if s.followed.Contains(key) {
		s.writes, s.memory = append(s.writes, keyWrite{bytes.Clone(key), w}), s.memory+len(key)+48
	}
	s.behind.Store(s.memory > followBytesMax/4)
	return s.memory <= followBytesMax
}

// Behind reports whether the scan must not pause any more, because it could not follow the writes to its end.
func (s *Scan) Behind() bool { return s.behind.Load() }

// Due reports whether BeginScan may have work.
func (t *Table) Due() bool { return t.due.Load() }

// BeginScan returns the next scan, or nil if none is due. The caller pins a view that has exactly the writes that the
// table has, passes its versions to the scan, and calls EndScan.
func (t *Table) BeginScan() *Scan {
	t.mu.Lock()
	defer t.mu.Unlock()
	i := -1
	for _, b := range t.buckets { // the worst first, so that a hot bucket cannot starve the others
		if b.flags&unknown != 0 {
			i = b.index
			break
		}
		if t.dueLocked(b) && (i < 0 || b.Bytes > t.buckets[i].Bytes) {
			i = b.index
		}
	}
	if i < 0 {
		t.due.Store(false)
		return nil
	}
	j := i + 1
	for j < len(t.buckets) && t.dueLocked(t.buckets[j]) {
		j++
	}
	t.scan = &Scan{Builder: t.builderLocked(i, j), followed: t.spanLocked(i, j)}
	t.scan.limit = scanBuckets * t.scan.size
	if t.collecting() {
		t.scan.flags = estimated
	}
	return t.scan
}

// EndScan installs the result of a complete scan, unless the buckets were rearranged meanwhile.
func (t *Table) EndScan(s *Scan, complete bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.scan != s {
		return
	}
	if t.scan = nil; !complete {
		return
	}
	s.pass(s.span.End)
	for _, w := range s.writes {
		if s.span.Contains(w.key) {
			s.buckets[find(s.buckets, w.key)].apply(w.Write)
		}
	}
	for _, b := range s.buckets {
		b.flags = s.flags
	}
	old := t.overlappingLocked(s.span)
	for _, b := range old {
		s.buckets[find(s.buckets, b.start)].edge = b.edge
	}
	last := old[len(old)-1]
	if t.spanLocked(last.index, last.index+1).Contains(s.span.End) { // the scan has ended within it
		rest := last.clone()
		rest.start, rest.edge, rest.scanned, rest.flags = s.span.End, false, 0, last.flags|s.flags
		done, _ := sumOf(s.buckets[find(s.buckets, last.start):])
		rest.subtract(done)
		s.buckets = append(s.buckets, rest)
	}
	t.replaceLocked(old[0].index, last.index+1, s.buckets...)
	t.coalesceLocked()
	t.due.Store(slices.ContainsFunc(t.buckets, t.dueLocked))
}

// Audit compares a stored table with all versions of the view that it was loaded from.
type Audit struct {
	*Builder
	stored *Table
}

// NewAudit begins the audit of a table that nothing else uses.
func NewAudit(stored *Table) *Audit {
	a := &Audit{stored.builderLocked(0, len(stored.buckets)), stored}
	a.size = math.MaxInt64
	return a
}

// Repair has t scan the buckets that a complete audit has found to be wrong. The error describes one of them, unless
// they were all estimates.
func (a *Audit) Repair(t *Table) (mismatch error) {
	a.pass(a.span.End)
	t.mu.Lock()
	defer t.mu.Unlock()
	for i, found := range a.buckets {
		b, span := a.stored.buckets[i], a.stored.spanLocked(i, i+1)
		switch {
		case b.flags&unknown != 0:
		case b.Keys != found.Keys || b.Bytes != found.Bytes && b.flags == 0:
			t.flagLocked(span, unknown)
			mismatch = fmt.Errorf("%v has %d keys and %d bytes, but %d and %d are recorded", span, found.Keys, found.Bytes, b.Keys, b.Bytes)
		case b.Bytes != found.Bytes || max(b.Live-found.Live, found.Live-b.Live) > b.Bytes/4:
			t.flagLocked(span, outdated)
		}
	}
	return mismatch
}
