package balancer

import (
	"cmp"
	"math"
	"slices"

	"github.com/pontoon-kv/pontoon/placement/internal/space"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// packing assigns the replicas that ranges still need to the nodes with the most space, to find what does not fit.
type packing struct {
	ledger *ledger
	// spare is the space that each node has left, and missing what it would need for the replicas assigned to it.
	spare, missing []float64
	out            space.Shortfall
}

// shortfall returns the replicas that repairs, decommissions and rules need but that do not fit, or nil. It is also nil
// while every node has space for any one range, so that plans do not pay for it. A forecast sees further.
func (s *survey) shortfall(c *Cluster) *space.Shortfall {
	l, largest := s.ledger, uint64(0)
	for i := range s.ranges {
		largest = max(largest, s.ranges[i].Bytes+s.ranges[i].DeletionBytes)
	}
	k := packing{ledger: l, missing: make([]float64, l.known), out: space.Shortfall{Ranges: map[ids.RangeID]int{}}}
	for n := range l.known {
		k.spare = append(k.spare, l.nodes[n].spare(s.set.FreeMin))
	}
	if !slices.ContainsFunc(k.spare, func(spare float64) bool { return spare < float64(largest) }) {
		return nil
	}
	onDisk := diskSizes(c)
	for i, f := range s.marks {
		if f&misreplicated != 0 || s.pools[i].barred != nil {
			k.add(s.classify(int32(i)), onDisk(&s.ranges[i]), f&strict != 0)
		}
	}
	if k.out.Replicas == 0 {
		return nil
	}
	for n, bytes := range k.missing {
		if bytes > 0 {
			k.out.Needs = append(k.out.Needs, space.Need{Node: l.nodes[n].title(), Bytes: uint64(math.Ceil(bytes))})
		}
	}
	slices.SortStableFunc(k.out.Needs, func(a, b space.Need) int { return cmp.Compare(b.Bytes, a.Bytes) })
	return &k.out
}

// add assigns the replicas that a range lacks. Each needs Node.SpaceFor to start, and its data then takes onDisk.
func (k *packing) add(g *group, onDisk uint64, isStrict bool) {
	o, nodes := g.pool, slices.Concat(g.stay, g.learners)
	sizeOn := func(n int32) float64 { return float64(k.ledger.nodes[n].SpaceFor(g.r)) }
	byRule := o.keepSurplus == "" && g.r.Desc.ID != ids.PlacementRange // the placement group follows rules only if it can
	if byRule {
		nodes = slices.DeleteFunc(nodes, o.bars)
	}
	allowed := func(s spot) bool { return s.exists() && !((byRule || isStrict) && o.bars(s.node)) }
	for len(nodes) < g.target {
		to := k.ledger.findIgnoringSpace(o, nodes, func(n int32) float64 { return -k.spare[n] })
		if !allowed(to) {
			return // disk space would not help
		}
		fitting := k.ledger.findIgnoringSpace(o, nodes, func(n int32) float64 {
			if k.spare[n] < sizeOn(n) {
				return keyNone
			}
			return -k.spare[n]
		})
		if allowed(fitting) && (fitting.cost == to.cost || len(g.leave) == 0 || !g.worsens(nodes, fitting)) {
			to = fitting
		} else {
			k.missing[to.node] = max(k.missing[to.node], sizeOn(to.node)-k.spare[to.node])
			k.out.Replicas++
			k.out.Ranges[g.r.Desc.ID]++
			k.out.Bytes += g.r.Bytes
		}
		k.spare[to.node] -= float64(onDisk + k.ledger.nodes[to.node].DeletionReserve(g.r))
		nodes = append(nodes, to.node)
	}
}

// diskSizes returns a function that estimates a range's size after compression. Unless its leader has reported
// that, it goes by the compression on its voters' nodes.
func diskSizes(c *Cluster) func(*Range) uint64 {
	held, stored := map[ids.NodeID]uint64{}, map[ids.NodeID]uint64{}
	for i := range c.Ranges {
		for _, rep := range c.Ranges[i].Desc.Replicas {
			if !rep.Learner {
				held[rep.Node] += c.Ranges[i].Bytes
			}
		}
	}
	for i := range c.Nodes {
		stored[c.Nodes[i].ID] = c.Nodes[i].DataBytes
	}
	return func(r *Range) uint64 {
		if r.StoredBytes > 0 {
			return r.Stored()
		}
		var before, after uint64
		for _, rep := range r.Desc.Replicas {
			if n := rep.Node; stored[n] > 0 {
				before, after = before+held[n], after+min(stored[n], held[n]) // the excess is logs, which are not copied
			}
		}
		if before == after {
			return r.Bytes
		}
		return uint64(float64(r.Bytes) * float64(after) / float64(before))
	}
}
