package simulate

import (
	"bytes"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/cost"
	"github.com/pontoon-kv/pontoon/internal/observe/crossing"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Data and load belong to keys, so they survive splits and merges. The keyspace consists of directories, which the
// workload acts on. Range boundaries cut directories into segments.

// rates are requests per second.
type rates struct{ writes, reads float64 }

func (r rates) times(f float64) rates { return rates{r.writes * f, r.reads * f} }
func (r rates) plus(o rates) rates    { return rates{r.writes + o.writes, r.reads + o.reads} }
func (r rates) total() float64        { return r.writes + r.reads }

// directory is a span of keys whose load shifts as a unit.
type directory struct {
	start     []byte
	valueSize float64
	// factor multiplies the load of its segments, and extra adds to it.
	factor float64
	extra  rates
	// fill is the share of its data that exists. It is below 1 only in a queue.
	fill float64
	// linked is the share of its writes that have a second key, anywhere in partners.
	linked   float64
	partners ids.Span
}

// segment is the part of a directory that one range holds. Its data and load are uniform over its keys.
type segment struct {
	span  ids.Span
	dir   *directory
	share float64 // of the directory
	size  float64 // of the latest versions
	// load differs from normal during a temporary load event.
	load, normal rates
	// The next compaction removes oldHistory, and the one after it newHistory.
	oldHistory, newHistory float64
}

// newDirectory returns the only segment of a new directory.
func newDirectory(span ids.Span, size, valueSize float64, load rates) segment {
	dir := &directory{start: span.Start, valueSize: valueSize, factor: 1, fill: 1}
	return segment{span: span, dir: dir, share: 1, size: size, load: load, normal: load}
}

func (g *segment) offered() rates     { return g.load.times(g.dir.factor).plus(g.dir.extra.times(g.share)) }
func (g *segment) cost() float64      { return g.offered().total() * (1 + g.dir.valueSize/cost.Request) }
func (g *segment) liveBytes() float64 { return g.size * g.dir.fill }
func (g *segment) bytes() float64     { return g.liveBytes() + g.oldHistory + g.newHistory }

// part returns a share of the segment, with the given keys.
func (g segment) part(span ids.Span, share float64) segment {
	g.span, g.share, g.size = span, g.share*share, g.size*share
	g.load, g.normal = g.load.times(share), g.normal.times(share)
	g.oldHistory, g.newHistory = g.oldHistory*share, g.newHistory*share
	return g
}

// shard has the state of a range that the balancer does not see.
type shard struct {
	segments []segment // in key order
	// These are the sums over the segments, as of the last call to sum.
	offered                rates
	cost, bytes, liveBytes float64
	// reported is the leader's last report, which it smooths the next one with.
	reported     rates
	reportedCost float64
	// samplingSince is when plans began to ask for a division, or 0.
	samplingSince time.Duration
	// cuts were found when the shard had cutBytes.
	cuts     []crossing.Cut
	cutBytes float64
}

func (h *shard) sum() {
	h.offered, h.cost, h.bytes, h.liveBytes = rates{}, 0, 0, 0
	for i := range h.segments {
		g := &h.segments[i]
		h.offered, h.cost = h.offered.plus(g.offered()), h.cost+g.cost()
		h.bytes, h.liveBytes = h.bytes+g.bytes(), h.liveBytes+g.liveBytes()
	}
}

// reportSize sets the size of the shard's range.
func (h *shard) reportSize(r *balancer.Range) {
	r.Bytes, r.History = uint64(h.bytes), uint64(max(h.bytes-h.liveBytes, 0))
}

func newShard(segments []segment) *shard {
	h := &shard{segments: segments}
	h.sum()
	return h
}

// split returns the shards below and from a key.
func (h *shard) split(key []byte) (left, right *shard) {
	var below, above []segment
	for _, g := range h.segments {
		switch {
		case bytes.Compare(g.span.End, key) <= 0:
			below = append(below, g)
		case bytes.Compare(g.span.Start, key) >= 0:
			above = append(above, g)
		default:
			share := shareBelow(g.span, key)
			below = append(below, g.part(ids.Span{Start: g.span.Start, End: key}, share))
			above = append(above, g.part(ids.Span{Start: key, End: g.span.End}, 1-share))
		}
	}
	return newShard(below), newShard(above)
}

// merge returns the union with the right neighbor.
func (h *shard) merge(right *shard) *shard {
	return newShard(slices.Concat(h.segments, right.segments))
}

// quantile returns the key that has a share of the shard's weight below it, or nil if it weighs nothing.
func (h *shard) quantile(share float64, weight func(*segment) float64) []byte {
	rest := 0.0
	for i := range h.segments {
		rest += share * weight(&h.segments[i])
	}
	for i := range h.segments {
		w := weight(&h.segments[i])
		if w > 0 && rest <= w {
			return keyAt(h.segments[i].span, rest/w)
		}
		rest -= w
	}
	return nil
}

// distribute calls set with each segment's share of the shard's data, or with equal shares if there is no data.
func (h *shard) distribute(set func(g *segment, share float64)) {
	size := 0.0
	for i := range h.segments {
		size += h.segments[i].size
	}
	for i := range h.segments {
		if g := &h.segments[i]; size > 0 {
			set(g, g.size/size)
		} else {
			set(g, 1/float64(len(h.segments)))
		}
	}
}

// recordHistory adds the versions that writes have replaced during elapsed. A compaction keeps the history since the
// previous one, as kube-apiserver's does.
func (h *shard) recordHistory(elapsed time.Duration, compact bool) {
	for i := range h.segments {
		g := &h.segments[i]
		g.newHistory += g.offered().writes * g.dir.valueSize * elapsed.Seconds()
		if compact {
			g.oldHistory, g.newHistory = g.newHistory, 0
		}
	}
}
