package balancer

import (
	"math"
	"slices"
)

// domain is a failure domain, a vertex of the places tree, as quotas see it. Amounts are replicas per range.
type domain struct {
	// costs has what the first, second, … replica of a range in this domain adds to the cost of its placement.
	costs []uint64
	// weight is the domain's disk capacity, and most is the largest amount that its nodes can hold.
	weight, most float64
}

// setQuotas sets each node's fair weight of a pool's replicas. Quotas are proportional to disks, as far as failure domains
// allow: if every range needs a replica in a zone with few nodes, these hold more. A node that accepts no replicas
// keeps at most those that it has, and no quota exceeds what a node has space for.
func (l *layout) setQuotas(o *pool) {
	t, shares := &l.ledger.places, 0.0
	for n := range l.ledger.nodes {
		if a := &l.ledger.nodes[n]; a.member() && !o.bars(int32(n)) {
			shares += a.share
		}
	}
	fitting := l.fittingWeights(o)
	domains, depth := make([]domain, len(t.vertices)), make([]int, len(t.vertices))
	for v := 1; v < len(t.vertices); v++ {
		depth[v] = depth[t.vertices[v].parent] + 1
	}
	for v := len(t.vertices) - 1; v > 0; v-- { // children come after their parents
		x, d := &t.vertices[v], &domains[v]
		unusable := 0.0
		if len(x.children) > 0 {
			slices.Sort(d.costs)
			d.costs = d.costs[:min(len(d.costs), o.target)]
			for i := range d.costs {
				d.costs[i] += uint64(i) * t.weight[depth[v]-1]
			}
		} else if a := &l.ledger.nodes[x.node]; a.member() && !o.bars(x.node) && (a.ineligible == "" || o.placed[x.node] > 0) {
			*d = domain{costs: []uint64{0}, weight: a.share, most: 1}
			most := fitting[x.node]
			if a.ineligible != "" {
				most = float64(o.placed[x.node])
			}
			if a.ineligible != "" || most < float64(o.weight) {
				d.most = most / float64(o.weight)
				unusable = max(a.share-d.most*shares/float64(o.target), 0)
			}
		}
		up := &domains[x.parent]
		up.costs, up.weight, up.most = append(up.costs, d.costs...), up.weight+d.weight-unusable, up.most+d.most
	}
	standardWeight := 0 // accounts add up the quotas of all pools, so they need a common unit
	for _, i := range o.ranges {
		standardWeight += l.ledger.weightOf(&l.survey.ranges[i])
	}
	amounts := make([]float64, len(t.vertices))
	amounts[0] = float64(o.target)
	for v := range t.vertices {
		if x := &t.vertices[v]; len(x.children) > 0 {
			divide(amounts[v], x.children, domains, amounts)
		} else if v > 0 {
			o.quota[x.node] = amounts[v] * float64(o.weight)
			l.ledger.nodes[x.node].quota += amounts[v] * float64(standardWeight)
		}
	}
}

// fittingWeights returns how much of a pool's weight each node could hold before it accepts no more replicas. Other files
// may take most of a disk. A quota by its size could then never be met, and ranges would be halved for it in vain whenever
// the node has a little more than FreeMin.
func (l *layout) fittingWeights(o *pool) []float64 {
	fitting := make([]float64, len(l.ledger.nodes))
	stored := 1.0 // never 0
	for _, i := range o.ranges {
		stored += float64(l.survey.ranges[i].Stored())
		for _, rep := range l.survey.replicasOf(i) {
			fitting[rep.node()] += float64(l.survey.weight(i))
		}
	}
	for n := range fitting {
		spare := l.ledger.nodes[n].spare(l.set.FreeMin)
		if !l.set.OnDemand { // ranges are balanced by their number, and never halved
			spare = math.Inf(1)
		}
		fitting[n] += max(spare, 0) * float64(o.weight) / stored
	}
	return fitting
}

// divide shares a domain's replicas among its children by weight. No child gets more or fewer than a best
// placement of a single range could give it.
func divide(amount float64, children []int32, domains []domain, amounts []float64) {
	const rounding = 1e-9
	var costs []uint64
	for _, c := range children {
		costs = append(costs, domains[c].costs...)
	}
	if len(costs) == 0 || amount < rounding {
		return
	}
	slices.Sort(costs)
	fewest, most := min(int(amount+rounding), len(costs)), min(int(math.Ceil(amount-rounding)), len(costs))
	low, high, room := make([]float64, len(children)), make([]float64, len(children)), 0.0
	for i, c := range children {
		for _, cost := range domains[c].costs {
			low[i] += float64(b2i(fewest > 0 && cost < costs[fewest-1]))
			high[i] += float64(b2i(cost <= costs[max(most, 1)-1]))
		}
		low[i], high[i] = min(low[i], domains[c].most), min(high[i], domains[c].most)
		room += high[i]
	}
	below, above := 0.0, 0.0
	for i, c := range children {
		if room < amount-rounding { // some domain is out of space, so the others have to double up
			high[i] = domains[c].most
		}
		if high[i] > 0 {
			above = max(above, high[i]/domains[c].weight)
		}
	}
	for range 60 {
		level, sum := (below+above)/2, 0.0
		for i, c := range children {
			amounts[c] = min(max(level*domains[c].weight, low[i]), high[i])
			sum += amounts[c]
		}
		if sum < amount {
			below = level
		} else {
			above = level
		}
	}
}
