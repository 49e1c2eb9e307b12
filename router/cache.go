package router

import (
	"bytes"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/invariants"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// cache maps keys to ranges. Lookups take no lock: they read an immutable B-tree. An update publishes a new tree,
// which shares all but one path with the old one. It is safe for the cache to be stale, because ranges reject
// requests for keys that are not theirs.
type cache struct {
	self  ids.NodeID
	table atomic.Pointer[table] // a snapshot of draft
	mu    sync.Mutex
	draft *table // guarded by mu
	// doubted has the descriptors that were evicted as wrong since the last directory lookup. A local replica that
	// still reports such a generation may be stale, so it must not refill the cache.
	doubted map[ids.RangeID]*ids.Descriptor // guarded by mu
	// watermarks belong to type exposed. They are here because a range inherits those of the ranges that it replaces.
	watermarks rangeWatermarks
	learned    func(*ids.Descriptor) // Config.OnDescriptor
}

// Route is a cached range descriptor, with a hint about its leader.
type Route struct {
	desc *ids.Descriptor
	// local says that this node has a replica to read from.
	local bool
	// leader is the node that probably leads the range, or 0 if that is unknown. Responses and errors update it.
	leader atomic.Uint64
	// delay decides which other ranges share its batches of gets.
	delay delayClass
	// leaderless counts the attempts that have found no leader.
	leaderless atomic.Uint64
	// lookedUp is when the directory was last asked because of them.
	lookedUp atomic.Pointer[time.Time]
}

// confirmLeader records that a node has responded as the range's leader. Only a wrong guess returns a hint, so the leader
// would otherwise stay unknown after a correct one, and clients would never be told where to send their calls.
func (r *Route) confirmLeader(node ids.NodeID) {
	if r.leader.Load() == 0 { // every request gets here, and a load is cheaper than a failed swap
		r.leader.CompareAndSwap(0, uint64(node))
	}
}

// Readable reports whether a node has a replica of a range that can serve reads. A learner does not count: it
// may be far behind, or not exist yet.
func Readable(d *ids.Descriptor, node ids.NodeID) bool {
	r, here := d.On(node)
	return here && !r.Learner
}

func newCache(self ids.NodeID) *cache {
	c := &cache{self: self, draft: newTable()}
	c.table.Store(c.draft.Copy())
	return c
}

// routeAt returns the route of a table that holds a key, or nil.
func routeAt(t *table, key []byte) (r *Route) {
	t.Descend(tableEntry{start: key}, func(e tableEntry) bool {
		if bytes.Compare(key, e.route.desc.Span.End) < 0 {
			r = e.route
		}
		return false
	})
	return r
}

// overlapping calls visit for the routes of a table that overlap a span, in key order, until it returns false.
// The span must not be empty.
func overlapping(t *table, span ids.Span, visit func(*Route) bool) {
	if r := routeAt(t, span.Start); r != nil {
		if !visit(r) || bytes.Compare(span.End, r.desc.Span.End) <= 0 {
			return
		}
		span.Start = r.desc.Span.End
	}
	t.Ascend(tableEntry{start: span.Start}, func(e tableEntry) bool {
		return bytes.Compare(e.start, span.End) < 0 && visit(e.route)
	})
}

// lookup returns the range that holds a key, or nil.
func (c *cache) lookup(key []byte) *Route { return routeAt(c.table.Load(), key) }

// before returns the range that holds the keys right before a key, or nil.
func (c *cache) before(key []byte) (r *Route) {
	c.table.Load().Descend(tableEntry{start: key}, func(e tableEntry) bool {
		if bytes.Equal(e.start, key) {
			return true
		}
		if bytes.Compare(key, e.route.desc.Span.End) <= 0 {
			r = e.route
		}
		return false
	})
	return r
}

// locate appends the routes that cover a span, in key order and without gaps. ok is false if there is a gap.
// An empty span is covered by the range of its start.
func (c *cache) locate(into []*Route, span ids.Span) (routes []*Route, ok bool) {
	if span.Empty() {
		if r := c.lookup(span.Start); r != nil {
			return append(into, r), true
		}
		return into, false
	}
	covered := span.Start
	overlapping(c.table.Load(), span, func(r *Route) bool {
		if bytes.Compare(covered, r.desc.Span.Start) < 0 {
			return false
		}
		into, covered = append(into, r), r.desc.Span.End
		return true
	})
	return into, bytes.Compare(span.End, covered) <= 0
}

// successors returns the cached descriptors that are newer than d and overlap it.
func (c *cache) successors(d *ids.Descriptor) (newer []*ids.Descriptor) {
	overlapping(c.table.Load(), d.Span, func(r *Route) bool {
		if r.desc.Generation > d.Generation {
			newer = append(newer, r.desc)
		}
		return true
	})
	return newer
}

// gapsMax bounds the gaps that are looked up separately for one span.
const gapsMax = 32

// gaps returns the parts of a span that have no route. If there are many, the last one is the rest of the span.
// An empty span stands for the keys right before its start.
func (c *cache) gaps(span ids.Span) (gaps []ids.Span) {
	if span.Empty() {
		if c.before(span.Start) == nil {
			return []ids.Span{span}
		}
		return nil
	}
	rest := span
	overlapping(c.table.Load(), span, func(r *Route) bool {
		if gap := (ids.Span{Start: rest.Start, End: r.desc.Span.Start}); !gap.Empty() {
			gaps = append(gaps, gap)
		}
		rest.Start = r.desc.Span.End
		return len(gaps) < gapsMax
	})
	if !rest.Empty() {
		gaps = append(gaps, rest)
	}
	return gaps
}

// learnMax limits the descriptors that are added per lock acquisition, because Raft workers may wait for the lock.
const learnMax = 256

// learn caches the descriptors that are newer than the cached ones for their spans. It reports whether anything
// changed.
func (c *cache) learn(ds []*ids.Descriptor) (changed bool) {
	for part := range slices.Chunk(ds, learnMax) {
		if !slices.ContainsFunc(part, c.lacks) {
			continue // the usual case, which takes no lock
		}
		var inserted []*ids.Descriptor
		c.mu.Lock()
		for _, d := range part {
			if c.insertLocked(d) {
				changed, inserted = true, append(inserted, d)
			}
		}
		c.publishLocked()
		c.mu.Unlock()
		if c.learned != nil {
			for _, d := range inserted {
				c.learned(d)
			}
		}
	}
	return changed
}

// lacks reports whether a descriptor may be newer than the cached one. A range keeps its first key for life.
func (c *cache) lacks(d *ids.Descriptor) bool {
	if d == nil {
		return false
	}
	r := c.lookup(d.Span.Start)
	return r == nil || r.desc.ID != d.ID || r.desc.Generation < d.Generation
}

// insertLocked adds a route to the draft and removes those that it overlaps, unless one of them is newer.
func (c *cache) insertLocked(d *ids.Descriptor) bool {
	if d == nil || d.Span.Empty() || d.Validate() != nil {
		return false
	}
	var replaced []*Route
	outdated := false
	overlapping(c.draft, d.Span, func(o *Route) bool {
		replaced = append(replaced, o)
		outdated = o.desc.Generation > d.Generation || o.desc.Generation == d.Generation && o.desc.ID == d.ID
		return !outdated
	})
	if outdated {
		return false
	}
	r := &Route{desc: d, local: Readable(d, c.self)}
	for _, o := range replaced {
		if leader := o.leader.Load(); o.desc.ID == d.ID && Readable(d, ids.NodeID(leader)) {
			r.leader.Store(leader)
		}
		raise(c.watermarks.of(r), c.watermarks.of(o).Load())
		c.draft.Delete(tableEntry{start: o.desc.Span.Start})
	}
	c.draft.Set(tableEntry{start: d.Span.Start, route: r})
	return true
}

func (c *cache) publishLocked() {
	c.table.Store(c.draft.Copy())
	if invariants.Enabled && invariants.Sample(c.draft.Len()) {
		invariants.Must(checkTable(c.routes()))
	}
}

// routes returns all routes, in key order.
func (c *cache) routes() (all []*Route) {
	c.table.Load().Scan(func(e tableEntry) bool {
		all = append(all, e.route)
		return true
	})
	return all
}

// forget evicts a route that was wrong, unless a newer one has replaced it. The next lookup then asks the directory.
func (c *cache) forget(r *Route) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.doubted == nil {
		c.doubted = make(map[ids.RangeID]*ids.Descriptor)
	}
	c.doubted[r.desc.ID] = r.desc
	if routeAt(c.draft, r.desc.Span.Start) == r {
		c.draft.Delete(tableEntry{start: r.desc.Span.Start})
		c.publishLocked()
	}
}

// undoubted filters out the descriptors that are no newer than one that forget has evicted.
func (c *cache) undoubted(ds []*ids.Descriptor) []*ids.Descriptor {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.DeleteFunc(ds, func(d *ids.Descriptor) bool {
		doubted := c.doubted[d.ID]
		return doubted != nil && d.Generation <= doubted.Generation
	})
}

// doubts returns the descriptors that forget has evicted.
func (c *cache) doubts() []*ids.Descriptor {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Collect(maps.Values(c.doubted))
}

// trust removes descriptors from doubted once the directory has been asked about them.
func (c *cache) trust(ds []*ids.Descriptor) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, d := range ds {
		if c.doubted[d.ID] == d {
			delete(c.doubted, d.ID)
		}
	}
}
