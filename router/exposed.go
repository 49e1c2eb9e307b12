package router

import (
	"bytes"
	"cmp"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

const (
	// sweepMin is the number of exposures that are worth a sweep.
	sweepMin = 64
	// exposuresMax is the most exposures that a sweep keeps. Their number may double until the next one.
	exposuresMax = 4096
	// exposedKeyBytesMax limits the bounds of an exposure. Keys that share this many bytes are not told apart.
	exposedKeyBytesMax = 512
)

// exposed records the revisions at which clients of this node have written, read or watched keys. A serializable read
// without quorum must not return an older state of them.
//
// Once a local replica can serve a revision, one watermark for its whole range is enough. Until then the revision is
// kept with its keys: if the quorum is lost meanwhile, the replica never gets it, and must still serve the other keys.
type exposed struct {
	cache  *cache
	ranges Ranges

	mu      sync.Mutex
	ahead   []exposure // guarded by mu: those that local replicas could not serve when last checked
	sweepAt int        // guarded by mu: the length of ahead at which they are checked again
}

// An exposure is a span that a client has seen at a revision.
type exposure struct {
	span ids.Span
	rev  ids.Revision
}

// rangeWatermarks has the least revision at which each range may be read without quorum. Ranges may share a slot, which
// only makes those reads stricter.
type rangeWatermarks [4096]atomic.Int64

func (w *rangeWatermarks) of(r *Route) *atomic.Int64 { return &w[int(r.desc.ID)%len(w)] }

// note records that a client is about to see some spans at a revision. Their bytes must not change afterward.
func (x *exposed) note(rev ids.Revision, spans ...ids.Span) {
	a := absorber{x: x}
	for _, span := range spans {
		x.add(a.absorb(span, rev), rev)
	}
}

// noteWritten records the keys of a mutation at the revision of its response.
func (x *exposed) noteWritten(m *Mutation, resp proto.Message) {
	rev := revisionOf(resp)
	if m.Kind != pontoonpb.RangeCall_TXN {
		x.note(rev, m.Span)
		return
	}
	x.note(rev, m.Spans.Reads...)
	x.note(rev, m.Spans.Writes...)
}

// noteForwarded is noteWritten for a write that another node has led. The local replica rarely has it yet, so the lookups
// are left to the next sweep, which shares them among many writes.
func (x *exposed) noteForwarded(m *Mutation, resp proto.Message) {
	if m.Kind == pontoonpb.RangeCall_TXN {
		x.noteWritten(m, resp) // its spans share a lookup already
		return
	}
	x.add(m.Span, revisionOf(resp))
}

// noteRead records a read at a revision. first is the range in which its span begins.
func (x *exposed) noteRead(first *Route, span ids.Span, rev ids.Revision, resp *pb.RangeResponse) {
	if span.Single() {
		if len(resp.Kvs) == 1 {
			rev = ids.Revision(resp.Kvs[0].ModRevision) // every state since then has that version
		}
		if x.raiseWatermark(first, rev) {
			return // this saves gets a lookup
		}
	}
	x.note(rev, span)
}

// noteKey is note for a key that may belong to a large buffer.
func (x *exposed) noteKey(key []byte, rev ids.Revision) {
	if r := x.cache.lookup(key); r == nil || !x.raiseWatermark(r, rev) {
		end := ids.Next(key)
		x.add(ids.Span{Start: end[:len(key)], End: end}, rev)
	}
}

// raiseWatermark records a revision for a whole range, unless the local replica cannot serve it yet. It reports whether
// the watermark has reached the revision.
func (x *exposed) raiseWatermark(r *Route, rev ids.Revision) bool {
	a := absorber{x: x, route: r}
	return a.raiseWatermark(rev)
}

// An absorber moves a series of revisions to the watermarks. It reuses the last route and its claim, because a lookup for
// each would prolong a sweep, for which writes wait.
type absorber struct {
	x        *exposed
	table    *table // that route comes from
	route    *Route
	claimed  bool         // the local replica of route has been asked
	servable ids.Revision // by that replica, if claimed
}

// seek moves to the range of a key, and reports whether that range is known.
func (a *absorber) seek(key []byte) bool {
	table := a.x.cache.table.Load()
	// A route of an older table may have been replaced, and its successors inherit its watermark only once.
	reusable := table == a.table && a.route != nil && a.route.desc.Span.Contains(key)
	if !reusable {
		*a = absorber{x: a.x, table: table, route: routeAt(table, key)}
	}
	return a.route != nil
}

// raiseWatermark is exposed.raiseWatermark for the current range.
func (a *absorber) raiseWatermark(rev ids.Revision) bool {
	watermark := a.x.cache.watermarks.of(a.route)
	if int64(rev) <= watermark.Load() {
		return true
	}
	if a.route.local && !a.canServe(rev) {
		return false
	}
	raise(watermark, int64(rev))
	return true
}

func (a *absorber) canServe(rev ids.Revision) bool {
	if !a.claimed {
		a.claimed = true
		if claim, ok := a.x.ranges.LocalClaim(a.route.desc.ID); ok {
			a.servable = claim.Revision
		}
	}
	return rev <= a.servable
}

// absorb raises the watermarks of a span's ranges in key order, as far as it can. It returns the rest of the span.
func (a *absorber) absorb(span ids.Span, rev ids.Revision) (rest ids.Span) {
	for !span.Empty() {
		if !a.seek(span.Start) || !a.raiseWatermark(rev) {
			break
		}
		span.Start = a.route.desc.Span.End
	}
	return span
}

func (x *exposed) add(span ids.Span, rev ids.Revision) {
	if span.Empty() {
		return
	}
	e := exposure{span: withShortBounds(span), rev: rev}
	x.mu.Lock()
	defer x.mu.Unlock()
	x.ahead = append(x.ahead, e)
	if len(x.ahead) >= x.sweepAt {
		x.sweepLocked()
	}
}

// withShortBounds returns a span that covers s, and has no bound above exposedKeyBytesMax.
func withShortBounds(s ids.Span) ids.Span {
	if len(s.Start) > exposedKeyBytesMax {
		s.Start = bytes.Clone(s.Start[:exposedKeyBytesMax])
	}
	if len(s.End) > exposedKeyBytesMax {
		s.End = ids.PrefixSpan(s.End[:exposedKeyBytesMax]).End
	}
	return s
}

// sweepLocked moves to the watermarks what the replicas have caught up with, and bounds the rest.
func (x *exposed) sweepLocked() {
	a := absorber{x: x}
	for i := range x.ahead {
		e := &x.ahead[i]
		e.span = a.absorb(e.span, e.rev)
	}
	x.ahead = slices.DeleteFunc(x.ahead, func(e exposure) bool { return e.span.Empty() })
	if len(x.ahead) > exposuresMax {
		x.ahead = newestOfEachSpan(x.ahead)
	}
	if len(x.ahead) > exposuresMax {
		x.ahead = mergeClosest(x.ahead)
	}
	x.sweepAt = max(2*len(x.ahead), sweepMin)
}

// newestOfEachSpan sorts exposures by key, and removes those that a later one of the same span implies.
func newestOfEachSpan(list []exposure) []exposure {
	slices.SortFunc(list, func(a, b exposure) int {
		return cmp.Or(bytes.Compare(a.span.Start, b.span.Start), bytes.Compare(a.span.End, b.span.End), cmp.Compare(b.rev, a.rev))
	})
	return slices.CompactFunc(list, func(a, b exposure) bool {
		return bytes.Equal(a.span.Start, b.span.Start) && bytes.Equal(a.span.End, b.span.End)
	})
}

// mergeClosest at least halves a sorted list. It merges the neighbors with the longest common prefixes, so that many writes
// under one prefix do not block the reads of another.
func mergeClosest(list []exposure) []exposure {
	shared := make([]int, len(list)) // with the previous one
	for i := 1; i < len(list); i++ {
		shared[i] = commonPrefixLength(list[i-1].span.Start, list[i].span.Start)
	}
	median := slices.Sorted(slices.Values(shared))[len(shared)/2]
	merged := list[:1]
	for i := 1; i < len(list); i++ {
		if shared[i] < median {
			merged = append(merged, list[i])
			continue
		}
		last := &merged[len(merged)-1]
		last.span = ids.Hull(last.span, list[i].span)
		last.rev = max(last.rev, list[i].rev)
	}
	clear(list[len(merged):])
	return merged
}

func commonPrefixLength(a, b []byte) int {
	n := 0
	for n < len(a) && n < len(b) && a[n] == b[n] {
		n++
	}
	return n
}

// in returns the greatest revision at which a client may have seen a key of a span.
func (x *exposed) in(span ids.Span) (rev ids.Revision) {
	// A sweep moves revisions to the watermarks, so those are read last.
	x.mu.Lock()
	for _, e := range x.ahead {
		if e.rev > rev && e.span.Overlaps(span) {
			rev = e.rev
		}
	}
	x.mu.Unlock()
	routes, _ := x.cache.locate(nil, span)
	for _, r := range routes {
		rev = max(rev, ids.Revision(x.cache.watermarks.of(r).Load()))
	}
	return rev
}

// unabsorbed returns the exposures that the watermarks still lack after a sweep.
func (x *exposed) unabsorbed() []exposure {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.sweepLocked()
	return slices.Clone(x.ahead)
}
