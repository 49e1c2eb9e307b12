package storage

import (
	"bytes"
	"slices"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

const (
	// segmentKeys is the number of entries of a new segment. A segment is split at twice as many.
	segmentKeys = 256
	// indexEntryBytes is the memory of an entry without its key, with the spare capacity of its slice.
	indexEntryBytes = 96
	segmentBytes    = 256
	// indexBatch is how many entries a scan copies under the lock.
	indexBatch = 64
)

// keyIndex is a cache of the newest version of each key, without values, for spans whose scans were
// expensive. A scan that uses it neither steps over deleted keys and old versions, nor loads values that it
// does not return. It is never stored, and any part of it may be dropped.
//
// Scans must see exactly their view, although the index runs ahead of it. So every commit of versions takes
// a ticket and updates the index before it becomes visible, and a view remembers up to which ticket all
// commits had finished. An entry with a later ticket only tells the scan to look the key up in Pebble.
type keyIndex struct {
	limit   int64         // of bytes
	settled atomic.Uint64 // all commits up to this ticket have finished

	mu       sync.RWMutex
	finished sync.Cond  // settled has risen; only a fill waits for it
	segments []*segment // sorted and disjoint
	bytes    int64
	tickets  uint64   // the last one that was issued
	inFlight []uint64 // rising
	untidy   int      // tombstones and keys added since the last tidy
	wanted   []wantedSpan
	fill     *indexFill // nil unless a segment is being read
}

// segment has an entry for every key of its span that is live at any revision from since on.
type segment struct {
	span    ids.Span
	entries []indexEntry // sorted by key
	// since and ticket are those of the newest tombstone that has no entry. Scans below that revision, and
	// views that may lack that commit, cannot use the segment.
	since   ids.Revision
	ticket  uint64
	dead    int // entries that are tombstones
	skipped int // estimate of the obsolete records in the span that have no entry
	bytes   int64
	used    atomic.Int64 // Unix time of the last scan
	// partial is set if some entries have only what filledFor needs. The rest is stored with separated values, which
	// indexing must not load on behalf of a count or a list of keys.
	partial   bool
	filledFor need
}

// lacks reports whether a scan would take fields from the entries that they do not have.
func (s *segment) lacks(n need) bool { return s.partial && s.filledFor < n && n != needValues }

// indexEntry is the newest version of a key.
type indexEntry struct {
	key            []byte // never modified
	mod, create    ids.Revision
	version, lease int64
	ticket         uint64
	op             uint32
	tombstone      bool
	unsure         bool // only Pebble knows the newest version
}

func newKeyIndex(limit int64) *keyIndex {
	x := &keyIndex{limit: limit}
	x.finished.L = &x.mu
	return x
}

// newIndexEntry decodes a record. The entry aliases key.
func newIndexEntry(key []byte, rev ids.Revision, record []byte, ticket uint64) indexEntry {
	var v Version
	err := decodeVersion(record, rev, &v) // the scan that reads the record reports it
	return indexEntry{
		key: key, mod: rev, create: v.Create, version: v.Version, lease: v.Lease, op: v.Op, ticket: ticket,
		tombstone: v.Tombstone && err == nil, unsure: err != nil,
	}
}

func (en *indexEntry) size() int64 { return int64(indexEntryBytes + len(en.key)) }

// sparse reports whether looking up the live keys is cheaper than stepping through the span.
func (s *segment) sparse() bool { return s.skipped+s.dead > len(s.entries)-s.dead }

// search returns the position of the first entry at or above key.
func (s *segment) search(key []byte) int {
	return sort.Search(len(s.entries), func(i int) bool { return bytes.Compare(s.entries[i].key, key) >= 0 })
}

func (s *segment) measure() {
	s.bytes, s.dead = int64(segmentBytes+len(s.span.Start)+len(s.span.End)), 0
	for i := range s.entries {
		s.bytes += s.entries[i].size()
		if s.entries[i].tombstone {
			s.dead++
		}
	}
}

// search returns the position of the first segment that ends above key.
func (x *keyIndex) search(key []byte) int {
	return sort.Search(len(x.segments), func(i int) bool { return bytes.Compare(x.segments[i].span.End, key) > 0 })
}

// overlapping returns the positions of the segments that overlap a span.
func (x *keyIndex) overlapping(span ids.Span) (from, to int) {
	from = x.search(span.Start)
	return from, from + sort.Search(len(x.segments)-from, func(i int) bool {
		return bytes.Compare(x.segments[from+i].span.Start, span.End) >= 0
	})
}

// begin enters a batch that is about to be committed. The caller passes the ticket to end afterwards.
func (x *keyIndex) begin(b *Batch) (ticket uint64, untidy bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	ticket = x.issue()
	if len(x.segments) == 0 && x.fill == nil {
		return ticket, false
	}
	for r := batchOf(b).Reader(); ; {
		kind, k, value, ok, _ := r.Next() // the commit fails on the same error, and that empties the index
		if !ok {
			return ticket, x.untidy >= segmentKeys
		}
		if kind == pebble.InternalKeyKindRangeDelete {
			x.drop(ids.Span{Start: k[:len(k)-1], End: value[:len(value)-1]})
		} else if key, rev, ok := splitVersionKey(k); ok && kind == pebble.InternalKeyKindSet {
			x.write(newIndexEntry(key, rev, value, ticket))
		}
	}
}

// beginReplace is begin for a change of all keys of a span.
func (x *keyIndex) beginReplace(span ids.Span) (ticket uint64) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.drop(span)
	return x.issue()
}

func (x *keyIndex) issue() uint64 {
	x.tickets++
	x.inFlight = append(x.inFlight, x.tickets)
	return x.tickets
}

// end records that a commit has finished.
func (x *keyIndex) end(ticket uint64, err error) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if err != nil {
		x.drop(ids.UserSpace)
	}
	i := slices.Index(x.inFlight, ticket)
	if x.inFlight = slices.Delete(x.inFlight, i, i+1); len(x.inFlight) > 0 {
		x.settled.Store(x.inFlight[0] - 1)
	} else {
		x.settled.Store(x.tickets)
	}
	x.finished.Broadcast()
}

// drop forgets a span.
func (x *keyIndex) drop(span ids.Span) {
	if f := x.fill; f != nil && f.span.Overlaps(span) {
		f.void = true
	}
	from, to := x.overlapping(span)
	for _, s := range x.segments[from:to] {
		x.bytes -= s.bytes
	}
	x.segments = slices.Delete(x.segments, from, to)
}

// write enters a version. It copies the key if it keeps it.
func (x *keyIndex) write(en indexEntry) {
	if f := x.fill; f != nil && f.span.Contains(en.key) {
		f.add(en)
		return
	}
	at := x.search(en.key)
	if at == len(x.segments) || !x.segments[at].span.Contains(en.key) {
		return
	}
	s := x.segments[at]
	en.unsure = en.unsure || !en.tombstone && en.mod <= s.since // a forgotten tombstone may be newer
	i := s.search(en.key)
	if i == len(s.entries) || !bytes.Equal(s.entries[i].key, en.key) {
		s.entries = slices.Insert(s.entries, i, indexEntry{key: bytes.Clone(en.key)})
		s.bytes += en.size()
		x.bytes += en.size()
		x.untidy++
	}
	old := &s.entries[i]
	if en.mod < old.mod {
		old.ticket = en.ticket
		return
	}
	switch {
	case en.tombstone && !old.tombstone:
		s.dead++
		x.untidy++
	case old.tombstone && !en.tombstone:
		s.dead--
	}
	en.key = old.key
	*old = en
	if x.bytes > x.limit {
		x.drop(s.span)
	} else if len(s.entries) >= 2*segmentKeys {
		x.split(at)
	}
}

func (x *keyIndex) split(at int) {
	left := x.segments[at]
	half := len(left.entries) / 2
	right := &segment{
		span:    ids.Span{Start: left.entries[half].key, End: left.span.End},
		entries: slices.Clone(left.entries[half:]), since: left.since, ticket: left.ticket, skipped: left.skipped,
		partial: left.partial, filledFor: left.filledFor,
	}
	right.used.Store(left.used.Load())
	x.bytes -= left.bytes
	left.span.End, left.entries = right.span.Start, slices.Clone(left.entries[:half])
	left.measure()
	right.measure()
	x.bytes += left.bytes + right.bytes
	x.segments = slices.Insert(x.segments, at+1, right)
}

// next returns the part of a span that a scan reads next. If indexed, the entries of its keys that may be
// live are appended to buf, in the order of the scan. Otherwise the scan has to step through the part.
func (x *keyIndex) next(sc *scan, span ids.Span, buf []indexEntry) (part ids.Span, _ []indexEntry, indexed bool) {
	x.mu.RLock()
	defer x.mu.RUnlock()
	from, to := x.overlapping(span)
	for n := range to - from {
		s := x.segments[from+n]
		if sc.reverse {
			s = x.segments[to-1-n]
		}
		if sc.at < s.since || sc.v.settled < s.ticket || sc.need == needValues && !s.sparse() {
			continue
		}
		if s.lacks(sc.need) {
			continue
		}
		part = span.Intersect(s.span)
		switch {
		case sc.reverse && !bytes.Equal(part.End, span.End):
			return ids.Span{Start: part.End, End: span.End}, buf, false
		case !sc.reverse && !bytes.Equal(part.Start, span.Start):
			return ids.Span{Start: span.Start, End: part.Start}, buf, false
		}
		s.used.Store(time.Now().Unix())
		part, buf = s.read(sc, part, buf)
		return part, buf, true
	}
	return span, buf, false
}

// read copies one batch of entries, and shortens the part to it.
func (s *segment) read(sc *scan, part ids.Span, buf []indexEntry) (ids.Span, []indexEntry) {
	entries := s.entries[s.search(part.Start):s.search(part.End)]
	for n := range entries {
		i := n
		if sc.reverse {
			i = len(entries) - 1 - n
		}
		en := &entries[i]
		switch {
		case en.tombstone && sc.trusts(en):
		case len(buf) < indexBatch:
			buf = append(buf, *en)
		case sc.reverse:
			return ids.Span{Start: entries[i+1].key, End: part.End}, buf
		default:
			return ids.Span{Start: part.Start, End: en.key}, buf
		}
	}
	return part, buf
}
