package rangeclient

import (
	"bytes"
	"cmp"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/internal/invariants"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// cache maps keys to ranges. Look-ups take no lock: they read an immutable table. A split, a merge or a move
// replaces the whole table, which is rare compared with requests. The cache may be out of date, because
// ranges refuse requests for keys that are not theirs.
type cache struct {
	self  ids.NodeID
	table atomic.Pointer[[]*Route] // by start key, disjoint, with gaps
	mu    sync.Mutex               // held while the table is replaced
	// doubted has the generations of ranges that were forgotten since the directory was last asked. A local
	// replica that still reports such a generation may have been left behind.
	doubted map[ids.RangeID]ids.Generation // guarded by mu
}

// Route is one range as the client knows it.
type Route struct {
	desc *ids.Descriptor
	// local says that this node has a replica to read from.
	local bool
	// leader is the node that probably leads the range, or 0 if that is unknown. Answers and errors correct
	// it.
	leader atomic.Uint64
	// unreachable has a bit for each of desc.Replicas to which a request could not be sent.
	unreachable atomic.Uint64
}

// Readable reports whether a node has a replica of a range that can serve reads. A learner does not count: it
// may be far behind, or not exist yet.
func Readable(d *ids.Descriptor, node ids.NodeID) bool {
	r, here := d.On(node)
	return here && !r.Learner
}

func (c *cache) init(self ids.NodeID) {
	c.self = self
	c.table.Store(&[]*Route{})
}

// lookup returns the range that holds a key, or nil.
func (c *cache) lookup(key []byte) *Route {
	t := *c.table.Load()
	if i := search(t, key); i >= 0 && bytes.Compare(key, t[i].desc.Span.End) < 0 {
		return t[i]
	}
	return nil
}

// search returns the last route that starts at or before key, or -1.
func search(t []*Route, key []byte) int {
	lo, hi := 0, len(t)
	for lo < hi {
		m := int(uint(lo+hi) >> 1)
		if bytes.Compare(t[m].desc.Span.Start, key) <= 0 {
			lo = m + 1
		} else {
			hi = m
		}
	}
	return lo - 1
}

// locate appends the routes that cover a span, in key order and without gaps. ok is false if there is a gap.
// An empty span is covered by the range of its start.
func (c *cache) locate(into []*Route, span ids.Span) (routes []*Route, ok bool) {
	t := *c.table.Load()
	i := search(t, span.Start)
	if i < 0 || bytes.Compare(span.Start, t[i].desc.Span.End) >= 0 {
		return into, false
	}
	for {
		into = append(into, t[i])
		end := t[i].desc.Span.End
		if bytes.Compare(span.End, end) <= 0 {
			return into, true
		}
		i++
		if i == len(t) || !bytes.Equal(t[i].desc.Span.Start, end) {
			return into, false
		}
	}
}

// learn takes over descriptors that are newer than the cached ones of their spans. It reports whether
// anything changed.
func (c *cache) learn(ds []*ids.Descriptor) (changed bool) {
	if !slices.ContainsFunc(ds, c.lacks) {
		return false // the usual case, which must not cost a pass over all ranges
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	old := *c.table.Load()
	known := make(map[ids.RangeID]*Route, len(ds))
	for _, r := range old {
		known[r.desc.ID] = r
	}
	var news []*Route
	for _, d := range ds {
		if d == nil || d.Span.Empty() || d.Validate() != nil {
			continue
		}
		was := known[d.ID]
		if was != nil && was.desc.Generation >= d.Generation {
			continue
		}
		r := &Route{desc: d}
		r.local = Readable(d, c.self)
		if was != nil {
			if leader := was.leader.Load(); Readable(d, ids.NodeID(leader)) {
				r.leader.Store(leader)
			}
		}
		known[d.ID] = r
		news = append(news, r)
	}
	if len(news) == 0 {
		return false
	}
	table := merge(old, news, known)
	if !slices.ContainsFunc(news, func(r *Route) bool { return slices.Contains(table, r) }) {
		return false // outdated: other ranges have absorbed or split these since
	}
	if invariants.Enabled {
		invariants.Must(checkTable(table))
	}
	c.table.Store(&table)
	return true
}

// lacks reports whether a descriptor may be newer than the cached one. A range keeps its first key for life.
func (c *cache) lacks(d *ids.Descriptor) bool {
	if d == nil {
		return false
	}
	r := c.lookup(d.Span.Start)
	return r == nil || r.desc.ID != d.ID || r.desc.Generation < d.Generation
}

// merge returns the newest routes of both tables. Where spans overlap, the higher generation wins, and the
// overlapped route is removed.
func merge(old, news []*Route, newest map[ids.RangeID]*Route) []*Route {
	all := make([]*Route, 0, len(old)+len(news))
	for _, list := range [][]*Route{news, old} {
		for _, r := range list {
			if newest[r.desc.ID] == r {
				all = append(all, r)
			}
		}
	}
	slices.SortStableFunc(all, func(a, b *Route) int {
		return bytes.Compare(a.desc.Span.Start, b.desc.Span.Start)
	})
	out := all[:0]
	for _, r := range all {
		keep := true
		for len(out) > 0 {
			last := out[len(out)-1]
			if !last.desc.Span.Overlaps(r.desc.Span) {
				break
			}
			if cmp.Compare(last.desc.Generation, r.desc.Generation) >= 0 {
				keep = false
				break
			}
			out = out[:len(out)-1]
		}
		if keep {
			out = append(out, r)
		}
	}
	return slices.Clip(out)
}

// undoubted returns the descriptors without those that were forgotten.
func (c *cache) undoubted(ds []*ids.Descriptor) []*ids.Descriptor {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.DeleteFunc(ds, func(d *ids.Descriptor) bool { return d.Generation <= c.doubted[d.ID] })
}

// trust clears the list of doubted generations.
func (c *cache) trust() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.doubted = nil
}

// forget removes a route that was wrong, if no newer one is known. The next look-up then asks the directory.
func (c *cache) forget(r *Route) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.doubted == nil {
		c.doubted = make(map[ids.RangeID]ids.Generation)
	}
	c.doubted[r.desc.ID] = r.desc.Generation
	old := *c.table.Load()
	if i := slices.Index(old, r); i >= 0 {
		table := slices.Delete(slices.Clone(old), i, i+1)
		c.table.Store(&table)
	}
}
