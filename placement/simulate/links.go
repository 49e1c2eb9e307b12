package simulate

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"sort"
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/crossing"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/balancer/link"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

const (
	// samplesPerPlanMax is fewer than real nodes take between the rare plans of a calm simulation, to save CPU time.
	samplesPerPlanMax = 64
	// cutParts is the number of parts into which the cuts of a leader divide a large range.
	cutParts = 16
)

// linkSampler samples writes as the nodes do. The model does not charge Txns for crossing ranges.
type linkSampler struct {
	// rng is separate from the simulation's, so that sampling changes no other random choice. It is nil if no data is linked.
	rng       *rand.Rand
	finder    *link.Finder
	sampledAt time.Duration
}

func newLinkSampler(s *Scenario) linkSampler {
	sampler := linkSampler{finder: link.NewFinder(nil), sampledAt: epoch - reportEvery}
	if slices.ContainsFunc(s.Data, func(d dataset) bool { return d.Linked > 0 }) {
		sampler.rng = rand.New(rand.NewPCG(s.Seed, 3))
	}
	return sampler
}

// reviewLinks samples the writes since the last plan, and finds linked keys as the placement leader does before each plan.
func (s *simulation) reviewLinks() {
	if s.links.rng == nil {
		return
	}
	var written []*segment
	var rateUpTo []float64 // of the segments in written, up to each one
	rate := 0.0
	for i := range s.cluster.Ranges {
		r := &s.cluster.Ranges[i]
		if r.Desc.ID <= ids.SystemRange {
			continue
		}
		h := s.shardOf(r)
		h.offerCuts(r)
		for j := range h.segments {
			rate += h.segments[j].offered().writes
			written = append(written, &h.segments[j])
			rateUpTo = append(rateUpTo, rate)
		}
	}
	now := time.Unix(0, 0).Add(s.cluster.Now)
	writes := uint64(rate * (s.cluster.Now - s.links.sampledAt).Seconds())
	s.links.sampledAt = s.cluster.Now
	count := min(writes, samplesPerPlanMax)
	for range count {
		sample := written[sort.SearchFloat64s(rateUpTo, rate*s.links.rng.Float64())].sampleWrite(s.links.rng)
		sample.Writes = writes / count
		s.links.finder.Add(now, sample)
	}
	s.cluster.ReviewLinks(s.links.finder, now)
}

// sampleWrite returns the keys of a random write to the segment.
func (g *segment) sampleWrite(rng *rand.Rand) crossing.Sample {
	key := keyAt(g.span, rng.Float64())
	if rng.Float64() >= g.dir.linked {
		return crossing.Sample{First: key, Last: key}
	}
	other := keyAt(g.dir.partners, rng.Float64())
	if bytes.Compare(other, key) < 0 {
		return crossing.Sample{First: other, Last: key}
	}
	return crossing.Sample{First: key, Last: other}
}

// offerCuts sets the cuts of the shard's range, if that is large. Like a leader, it looks again only after a change of size.
func (h *shard) offerCuts(r *balancer.Range) {
	switch {
	case r.SplitKey == nil:
		r.Cuts = nil
		return
	case h.cuts == nil || h.bytes > 1.05*h.cutBytes || h.bytes < 0.95*h.cutBytes:
		h.cuts = nil
		h.cutBytes = h.bytes
		for part := 1; part < cutParts; part++ {
			below := float64(part) / cutParts
			h.cuts = append(h.cuts, crossing.Cut{Key: h.quantile(below, (*segment).bytes), Below: below})
		}
	}
	r.Cuts = h.cuts
}

// crossingCost returns the cost of the shard's Txns that cross the most expensive of some keys.
func (h *shard) crossingCost(keys [][]byte) (most float64) {
	for _, key := range keys {
		crossed := 0.0
		for i := range h.segments {
			g := &h.segments[i]
			if g.dir.linked > 0 && g.dir.partners.Contains(key) {
				below := shareBelow(g.dir.partners, key)
				crossed += 2 * below * (1 - below) * g.dir.linked * g.cost() * ratio(g.offered().writes, g.offered().total())
			}
		}
		most = max(most, crossed)
	}
	return most
}
