package storage

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

const (
	// indexCacheShare is the limit of the key index, as a part of the block cache.
	indexCacheShare = 16
	// wantedMax limits the spans that wait to be indexed. A scan whose span is dropped asks again.
	wantedMax = 64
	// fillWritesMax limits the versions that may be written to a span while it is being read.
	fillWritesMax = 1 << 14
	// tidyDelay is how long tombstones stay in the index, so that scans in flight can still use it.
	tidyDelay = 100 * time.Millisecond
	// indexIdle is how long a segment stays without being scanned. Segments in use are not evicted for new
	// ones, so a scan of more than the index holds does not keep replacing them.
	indexIdle = 2 * time.Minute
)

// indexFill is a span that is being read into the index, with the versions that were written to it meanwhile.
type indexFill struct {
	span   ids.Span
	ticket uint64 // later commits are in writes
	writes []indexEntry
	void   bool
}

func (f *indexFill) add(en indexEntry) {
	if f.void = f.void || len(f.writes) >= fillWritesMax; !f.void {
		en.key = bytes.Clone(en.key)
		f.writes = append(f.writes, en)
	}
}

// denseLimit is the memory for segments that are not sparse. The rest is kept for those that are, which save
// much more per byte.
func (x *keyIndex) denseLimit() int64 { return x.limit / 4 * 3 }

// wantedSpan is a span that waits to be indexed, with the need of the scan that asked for it.
type wantedSpan struct {
	span ids.Span
	need need
}

// wantIndexed has a span indexed in the background.
func (e *Engine) wantIndexed(span ids.Span, n need) {
	x := e.index
	x.mu.Lock()
	if len(x.wanted) < wantedMax {
		x.wanted = append(x.wanted, wantedSpan{ids.Span{Start: bytes.Clone(span.Start), End: bytes.Clone(span.End)}, n})
	}
	x.mu.Unlock()
	e.wake(&e.filling)
}

// fillIndex indexes the wanted spans, as far as there is room.
func (e *Engine) fillIndex(ctx context.Context) {
	x := e.index
	x.mu.Lock()
	wanted := x.wanted
	x.wanted = nil
	x.mu.Unlock()
	for _, w := range wanted {
		span := w.span
		x.dropLacking(span, w.need)
		for f := x.beginFill(span); f != nil; f = x.beginFill(span) {
			s, err := e.readSegment(ctx, f.span, w.need)
			if span.Start = x.endFill(s, err); span.Start == nil {
				break
			}
		}
	}
	e.wake(&e.tidying)
}

// dropLacking forgets the segments in a span that lack what a scan needs, so that they are read again.
func (x *keyIndex) dropLacking(span ids.Span, n need) {
	x.mu.Lock()
	defer x.mu.Unlock()
	from, to := x.overlapping(span)
	for i := to - 1; i >= from; i-- {
		if s := x.segments[i]; s.lacks(n) {
			x.drop(s.span)
		}
	}
}

// beginFill starts to collect the writes to the first part of a span that is not indexed. It returns once all
// earlier commits are visible, or nil if there is no such part.
func (x *keyIndex) beginFill(span ids.Span) *indexFill {
	x.mu.Lock()
	defer x.mu.Unlock()
	from, to := x.overlapping(span)
	for _, s := range x.segments[from:to] {
		if bytes.Compare(s.span.Start, span.Start) > 0 {
			span.End = s.span.Start
			break
		}
		span.Start = s.span.End
	}
	if span.Empty() {
		return nil
	}
	f := &indexFill{span: span, ticket: x.tickets}
	x.fill = f
	for x.settled.Load() < f.ticket {
		x.finished.Wait()
	}
	return f
}

// readSegment reads the first segment of a span.
func (e *Engine) readSegment(ctx context.Context, span ids.Span, want need) (*segment, error) {
	v := e.View()
	defer v.Close()
	c, err := v.uncachedCursor()
	if err != nil {
		return nil, err
	}
	defer c.it.Close() // the scan reports its errors
	c.bound(span)
	s := &segment{span: span}
	for ok, n := c.it.First(), 0; ok; ok, n = c.it.NextPrefix(), n+1 {
		key, rev, valid := splitVersionKey(c.it.Key())
		if !valid {
			return nil, e.corrupt("bad version key %x", c.it.Key())
		}
		if len(s.entries) == segmentKeys {
			s.span.End = bytes.Clone(key)
			break
		}
		if n%segmentKeys == 0 && ctx.Err() != nil {
			return nil, ctx.Err()
		}
		if attributeSuffices(c.it, want) {
			s.partial, s.filledFor = true, want
		}
		record, err := v.recordFor(c.it, want)
		if err != nil {
			return nil, err
		}
		if isTombstone(record) {
			s.since = max(s.since, rev)
		} else {
			s.entries = append(s.entries, newIndexEntry(bytes.Clone(key), rev, record, 0))
		}
	}
	s.skipped = max(0, wastedSteps(stepsOf(c.it), len(s.entries)))
	s.measure()
	return s, c.it.Error()
}

// endFill adds the segment that was read, and returns its end; nil if it was not added. An error is not
// reported, since the scans that need the span get it too.
func (x *keyIndex) endFill(s *segment, err error) (end []byte) {
	x.mu.Lock()
	defer x.mu.Unlock()
	f := x.fill
	x.fill = nil
	if err != nil || f.void || x.bytes+s.bytes > x.limit || x.bytes+s.bytes > x.denseLimit() && !s.sparse() {
		return nil
	}
	s.ticket, end = f.ticket, s.span.End
	s.used.Store(time.Now().Unix())
	x.segments = slices.Insert(x.segments, x.search(s.span.Start), s)
	x.bytes += s.bytes
	for _, en := range f.writes {
		x.write(en)
	}
	return end
}

// tidyIndex tidies the index after tidyDelay.
func (e *Engine) tidyIndex(ctx context.Context) {
	settled := e.index.settled.Load()
	if clock.Sleep(ctx, tidyDelay) {
		e.index.tidy(settled)
	}
}

// tidy forgets the tombstones up to a ticket, joins small segments, and evicts idle ones.
func (x *keyIndex) tidy(settled uint64) {
	x.mu.Lock()
	defer x.mu.Unlock()
	idle := time.Now().Add(-indexIdle).Unix()
	var kept []*segment
	for _, s := range x.segments {
		if s.used.Load() < idle {
			continue
		}
		s.prune(settled)
		if len(kept) == 0 || !kept[len(kept)-1].absorb(s) {
			kept = append(kept, s)
		}
	}
	x.segments, x.bytes, x.untidy = kept, 0, 0
	for _, s := range kept {
		x.bytes += s.bytes
	}
	if x.bytes <= x.denseLimit() {
		return
	}
	// New keys have made the segments grow.
	dense := slices.DeleteFunc(slices.Clone(kept), (*segment).sparse)
	slices.SortFunc(dense, func(a, b *segment) int { return cmp.Compare(a.used.Load(), b.used.Load()) })
	for ; len(dense) > 0 && x.bytes > x.denseLimit(); dense = dense[1:] {
		x.drop(dense[0].span)
	}
}

func (s *segment) prune(settled uint64) {
	if s.dead == 0 {
		return
	}
	s.entries = slices.Clone(slices.DeleteFunc(s.entries, func(en indexEntry) bool {
		if !en.tombstone || en.ticket > settled {
			return false
		}
		s.since, s.ticket = max(s.since, en.mod), max(s.ticket, en.ticket)
		s.skipped++
		return true
	}))
	s.measure()
}

// absorb appends the next segment, if the two are adjacent, small and of the same kind.
func (s *segment) absorb(next *segment) bool {
	alike := s.partial == next.partial && s.filledFor == next.filledFor
	if len(s.entries)+len(next.entries) > segmentKeys || !alike || !bytes.Equal(s.span.End, next.span.Start) {
		return false
	}
	s.span.End, s.entries = next.span.End, append(s.entries, next.entries...)
	s.since, s.ticket = max(s.since, next.since), max(s.ticket, next.ticket)
	s.skipped = min(s.skipped+next.skipped, 1<<20) // a split gives the estimate to both halves
	s.used.Store(max(s.used.Load(), next.used.Load()))
	s.measure()
	return true
}
