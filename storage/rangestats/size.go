package rangestats

import "github.com/pontoon-kv/pontoon/proto/ids"

// Total returns the sum of all buckets. Unless known is set, it is only a guess.
func (t *Table) Total() (total Sum, known bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return sumOf(t.buckets)
}

func sumOf(buckets []*bucket) (total Sum, known bool) {
	known = true
	for _, b := range buckets {
		total.add(b.Sum)
		known = known && b.flags&unknown == 0
	}
	return total, known
}

// Written returns the size of all versions that Add has counted.
func (t *Table) Written() int64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.written
}

// Measure returns the sum of each span. It cuts buckets at the ends of the spans, and keeps these boundaries until the
// next call. If that takes a scan, known is false until the scan has run.
func (t *Table) Measure(spans []ids.Span) (sums []Sum, known bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, b := range t.buckets {
		b.edge = false
	}
	known = true
	for _, span := range spans {
		for _, key := range [][]byte{span.Start, span.End} {
			if t.span.Contains(key) {
				t.cutLocked(key).edge = true
			}
		}
		sum, ok := sumOf(t.overlappingLocked(span))
		sums, known = append(sums, sum), known && ok
	}
	return sums, known
}

// Edge is the part of a span that lies in a bucket with other keys, or in an unknown one.
type Edge struct {
	Span       ids.Span
	BucketSpan ids.Span
	Bucket     Sum
}

// Within returns the sum of the known buckets that a span covers, and the rest of the span. Unlike Measure, it leaves
// the buckets as they are.
func (t *Table) Within(span ids.Span) (sum Sum, edges []Edge) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, b := range t.overlappingLocked(span) {
		if all := t.spanLocked(b.index, b.index+1); span.Covers(all) && b.flags&unknown == 0 {
			sum.add(b.Sum)
		} else {
			edges = append(edges, Edge{Span: all.Intersect(span), BucketSpan: all, Bucket: b.Sum})
		}
	}
	return sum, edges
}

// histogramParts is the least number of parts into which buckets must divide a range to locate its middle.
const histogramParts = 16

// Histogram calls fn with the start and the size of each bucket that has data, in order. It returns false instead if the
// buckets are too coarse to choose a split key.
func (t *Table) Histogram(fn func(start []byte, bytes int)) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	total, known := sumOf(t.buckets)
	if !known || len(t.buckets) < histogramParts {
		return false
	}
	for _, b := range t.buckets {
		if t.dueLocked(b) && b.Bytes > 2*total.Bytes/histogramParts {
			return false
		}
	}
	for _, b := range t.buckets {
		if b.Bytes > 0 {
			fn(b.start, int(b.Bytes))
		}
	}
	return true
}

// collections is the state of garbage collection. It runs beside the Raft worker, and may delete versions without
// reading them. So the bytes that it reports are exact only for the first, undisturbed run over some revisions.
type collections struct {
	owed    bool         // the replica's floor is above what it has collected
	running int          // collections in progress
	begun   ids.Revision // the greatest floor up to which a collection may have removed versions
}

func (c *collections) collecting() bool { return c.owed || c.running > 0 }

// Resume tells the table how far garbage collection has come, after it was loaded or has gained keys. It cannot know
// what an unfinished collection has removed already.
func (t *Table) Resume(collected, floor ids.Revision) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.begun, t.owed = max(t.begun, collected), collected < floor; t.owed {
		t.flagLocked(t.span, estimated)
	}
}

// Collect announces a garbage collection between two floors. The caller reports to Freed, and then calls end.
func (t *Table) Collect(from, to ids.Revision) (end func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if from < t.begun {
		t.flagLocked(t.span, estimated)
	}
	if t.scan != nil {
		t.scan.flags = estimated
	}
	t.begun = max(t.begun, to)
	t.running++
	return func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.running--
		t.coalesceLocked()
	}
}

// Freed subtracts the versions of a key that garbage collection has removed.
func (t *Table) Freed(key []byte, bytes int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.span.Contains(key) {
		return
	}
	b := t.buckets[find(t.buckets, key)]
	if b.flags&estimated != 0 {
		bytes = min(bytes, b.Bytes-b.Live) // they may have been subtracted before
	}
	b.subtract(Sum{Bytes: bytes})
	b.scanned = min(b.scanned, b.Bytes)
	t.touchLocked(b)
}

// Refine has the estimated sizes in a span scanned, unless a garbage collection would spoil the result again.
func (t *Table) Refine(span ids.Span) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, b := range t.overlappingLocked(span) {
		if b.flags == estimated && !t.collecting() {
			b.flags |= outdated
			t.touchLocked(b)
		}
	}
}
