package balancer

import (
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/internal/copyset"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// pool is the ranges that have the same replication factor and the same eligible nodes. They share copysets.
// Without placement rules there are two pools: the placement group, and all other ranges.
//
// Eligibility is a cost, not a filter: a replica on a barred node is worse than any spread across failure domains,
// but better than no replica. For the ranges of a strict rule, strict.go then rejects such a place.
type pool struct {
	places *places
	// wanted is the configured number of voters, and target the number that fits the cluster.
	wanted, target int
	// barred marks the nodes that a rule excludes, and allowed lists the others. Both are nil if it excludes none.
	barred  []bool
	allowed []int32
	// usable is the number of eligible nodes that can keep voters.
	usable int
	// keepSurplus is why surplus voters stay, or "" if they are removed.
	keepSurplus string
	// leastCosts has the least possible cost of each number of replicas up to target, with the present nodes.
	leastCosts []uint64

	// pairs counts the nodes that share a copyset. It is nil if there is no layout to choose. placed has the weight
	// of the ranges whose copyset includes each node, and quota the node's fair weight.
	pairs  *copyset.Pairs
	placed []int
	quota  []float64
	// ceiling is the weight at which each node would accept no more replicas.
	ceiling []float64
	// ranges are those that have a copyset, in key order. sets has the nodes of each copyset.
	ranges []int32
	sets   [][]int32
	// smallWeight is the weight of a range of Settings.SplitBytes, which defines the pool's unit of weight.
	smallWeight float64
	// weight is the sum of the ranges' weights, and heaviest the greatest one. weighty counts those above 1.
	weight, heaviest, weighty int
	// needsPieces is set while a node has a defect that smaller ranges could remove.
	needsPieces bool
	// awaitsSizes is set if the layout has to change, but too many ranges are unmeasured to compute one.
	awaitsSizes bool
}

// barredCost is the cost of a replica on a barred node. It exceeds the weight of any label.
const barredCost = 1 << 60

func (o *pool) bars(n int32) bool { return int(n) < len(o.barred) && o.barred[n] }

// misplaced returns how many of the nodes are barred.
func (o *pool) misplaced(nodes []int32) (count int) {
	for _, n := range nodes {
		count += b2i(o.bars(n))
	}
	return count
}

// cost returns the cost of a range's replicas on these nodes.
func (o *pool) cost(nodes []int32) uint64 {
	return o.places.cost(nodes) + uint64(o.misplaced(nodes))*barredCost
}

// costInstead returns the cost of the voters after one of them is replaced.
func (o *pool) costInstead(voters []int32, out, in int32) uint64 {
	var buf [8]int32
	after := append(buf[:0], in)
	for _, v := range voters {
		if v != out {
			after = append(after, v)
		}
	}
	return o.cost(after)
}

// find returns the best place for one more replica beside others. It is a barred node only if no other is left.
func (o *pool) find(others []int32) spot {
	if s := o.places.findAmong(o.allowed, others); s.exists() {
		return s
	}
	s := o.places.find(others)
	s.cost += uint64(b2i(o.bars(s.node))) * barredCost
	return s
}

// findBy is like find, with other keys than those of the tree. It visits each of the nodes.
func (o *pool) findBy(nodes int, others []int32, key func(n int32) float64) spot {
	best := spot{key: keyNone}
	for n := range int32(nodes) {
		s := spot{node: n, key: key(n), cost: uint64(b2i(o.bars(n))) * barredCost}
		if !s.exists() || slices.Contains(others, n) {
			continue
		}
		for _, other := range others {
			s.cost += o.places.shared(n, other)
		}
		if s.beats(best) {
			best = s
		}
	}
	return best
}

// improvable reports whether a full set of voters has a better placement.
func (o *pool) improvable(voters []int32) bool {
	return o.cost(voters) > o.leastCosts[o.target] ||
		o.misplaced(voters) > 0 && o.places.findAmong(o.allowed, voters).exists()
}

// displaces reports whether a voter has to stay on a barred node because the eligible ones accept no replicas, although
// there are enough of them. A surplus voter does not have to stay.
func (o *pool) displaces(voters []int32) bool {
	misplaced := o.misplaced(voters)
	return o.keepSurplus == "" && misplaced > 0 && len(voters)-misplaced < o.target &&
		!o.places.findAmong(o.allowed, voters).exists()
}

// hasChoice reports whether the ranges could live on other eligible nodes than they do.
func (o *pool) hasChoice() bool { return o.usable > o.target && o.usable >= o.wanted }

// pools finds the pool of each range.
type pools struct {
	set    *Settings
	ledger *ledger
	factor factor

	all       []*pool
	placement *pool
	byRule    map[*rule.Rule]*pool
}

// open forgets the pools of the last plan.
func (ps *pools) open(l *ledger, set *Settings, f factor) {
	*ps = pools{set: set, ledger: l, factor: f, byRule: map[*rule.Rule]*pool{}}
	_, target := f.on(l.usable)
	_, rules := set.Rules.Within(ids.SystemSpan)
	ps.placement = ps.newPool(f.placement, target, rules, "")
}

// poolFor returns the pool of a range, and whether it has yet to be split at the boundary of a rule.
func (ps *pools) poolFor(d *ids.Descriptor) (o *pool, straddles bool) {
	if d.ID == ids.PlacementRange {
		return ps.placement, false
	}
	_, rules := ps.set.Rules.Within(d.Span)
	straddles = len(rules) > 1
	if o := ps.byRule[rules[0]]; o != nil && !straddles {
		return o, false
	}
	f, keepSurplus := ps.factor.under(rules, d.Voters()), ""
	if straddles {
		keepSurplus = "the range has yet to be split at the boundary of a rule"
	} else if ps.shortage(rules[0]) != "" {
		keepSurplus = "the range's rule cannot be met"
	}
	target, _ := f.on(ps.ledger.usable)
	o = ps.newPool(f.ranges, target, rules, keepSurplus)
	if at := slices.IndexFunc(ps.all, o.equals); at >= 0 {
		o = ps.all[at]
	} else {
		ps.all = append(ps.all, o)
	}
	if !straddles {
		ps.byRule[rules[0]] = o
	}
	return o, straddles
}

func (o *pool) equals(other *pool) bool {
	return o.wanted == other.wanted && o.target == other.target && o.keepSurplus == other.keepSurplus && slices.Equal(o.barred, other.barred)
}

// newPool returns a pool whose eligible nodes are those that any of the rules allows, and no strict one excludes.
func (ps *pools) newPool(wanted, target int, rules []*rule.Rule, keepSurplus string) *pool {
	o := &pool{places: &ps.ledger.places, wanted: wanted, target: target, keepSurplus: keepSurplus, smallWeight: smallWeight}
	for n := range ps.ledger.known {
		a := &ps.ledger.nodes[n]
		suits := slices.ContainsFunc(rules, func(r *rule.Rule) bool { return r.Allows(a.Labels) })
		excluded := slices.ContainsFunc(rules, func(r *rule.Rule) bool { return r.Excludes(a.Labels) })
		allowed := a.State == Gone || suits && !excluded
		if o.barred = append(o.barred, !allowed); allowed {
			o.allowed = append(o.allowed, int32(n))
			o.usable += b2i(a.member())
		}
	}
	if len(o.allowed) == len(o.barred) {
		o.barred, o.allowed = nil, nil
	}
	o.leastCosts = leastCosts(o.find, target)
	return o
}

// shortage returns why there are too few nodes for a rule's replicas, or "".
func (ps *pools) shortage(r *rule.Rule) string {
	if r == nil {
		return ""
	}
	needed := r.Replicas
	if needed == 0 {
		needed, _ = ps.factor.on(ps.ledger.usable)
		needed = max(needed, min(2, ps.ledger.usable, ps.factor.ranges)) // a cluster of two keeps both copies
	}
	if eligible := len(ps.ledger.eligible(r)); eligible < needed {
		return fmt.Sprintf("it needs %s, but the cluster has %d", humanize.Count(needed, "eligible node"), eligible)
	}
	return ""
}

// eligible returns the nodes that a rule allows and that can keep voters.
func (l *ledger) eligible(r *rule.Rule) (nodes []*Node) {
	for n := range l.nodes {
		if a := &l.nodes[n]; a.member() && r.Allows(a.Labels) {
			nodes = append(nodes, a.Node)
		}
	}
	return nodes
}

// limited reports whether a pool's ranges should have fewer voters than configured, because there are too few nodes.
func (l *ledger) limited(o *pool) bool { return l.usable < o.wanted }
