package balancer

import (
	"cmp"
	"math"

	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

const (
	// followedMembersMax limits how far members raise the replication factor. More voters slow down every
	// write, so only an operator chooses that.
	followedMembersMax = 5
)

// factor has the numbers of voters that the settings and the members ask for, given enough nodes.
type factor struct {
	ranges, placement int
	// declared is the number of copies that the declared members imply, as they do in etcd. It applies even
	// if it is an even number below the configured one.
	declared int
}

func (c *Cluster) factor() factor {
	set := c.Settings.withDefaults()
	f := factor{ranges: set.Replicas, placement: set.PlacementReplicas}
	if !set.FollowMembers {
		return f
	}
	for i := range c.Nodes {
		n := &c.Nodes[i]
		f.declared += b2i(n.Votes() && n.Labels[ids.JoinedLabel] == "")
	}
	f.declared = min(f.declared, cmp.Or(c.Settings.Replicas, followedMembersMax))
	f.ranges = max(f.ranges, f.declared)
	return f
}

// on returns the numbers of voters for a cluster in which the given number of nodes can hold replicas.
func (f factor) on(nodes int) (ranges, placement int) {
	fit := func(wanted int) int {
		if nodes >= wanted {
			return wanted
		}
		return oddBelow(nodes) // an even number tolerates no more failures than the odd one below it
	}
	ranges = max(fit(f.ranges), min(f.declared, nodes))
	// Up to its configured number, the placement group gets at least as many voters as the ranges, whose copies are
	// of no use without a copy of the catalog.
	return ranges, max(fit(f.placement), min(ranges, f.placement))
}

// Votes reports whether a node can hold voters: it has started, is no learner, and stays in the cluster.
func (n *Node) Votes() bool { return n.State < Leaving && !n.Expected && !ids.IsLearner(n.Labels) }

// Voters returns how many voters a range and the placement group should have while all nodes are up. Of the
// placement rules, it considers only that of the empty prefix.
func (c *Cluster) Voters() (ranges, placement int) {
	f := c.Factors()
	_, placement = f.base.on(f.nodes)
	return f.Of(&ids.Descriptor{Span: ids.SystemSpan}), placement
}

// under returns the replication factor of a range whose keys fall under these rules. A range that spans several rules
// keeps its number of voters until it is split, unless all rules need more or all need fewer.
func (f factor) under(rules []*rule.Rule, voters int) factor {
	least, most := math.MaxInt, 0
	for _, r := range rules {
		replicas := f.ranges
		if r != nil && r.Replicas > 0 {
			replicas = r.Replicas
		}
		least, most = min(least, replicas), max(most, replicas)
	}
	f.ranges = min(max(voters, least), most)
	f.declared = min(f.declared, f.ranges)
	return f
}

// Factors has the replication factor of every range of a cluster.
type Factors struct {
	rules *rule.Set
	base  factor
	nodes int // that can hold voters
}

// Factors returns the replication factors while all nodes are up.
func (c *Cluster) Factors() Factors {
	f := Factors{rules: c.Settings.Rules, base: c.factor()}
	for i := range c.Nodes {
		f.nodes += b2i(c.Nodes[i].Votes())
	}
	return f
}

// Of returns how many voters a range should have.
func (f Factors) Of(d *ids.Descriptor) int {
	if d.ID == ids.PlacementRange {
		_, voters := f.base.on(f.nodes)
		return voters
	}
	_, rules := f.rules.Within(d.Span)
	voters, _ := f.base.under(rules, d.Voters()).on(f.nodes)
	return voters
}

// Bounds returns the lowest and the highest replication factor of any key.
func (f Factors) Bounds() (least, most int) {
	_, rules := f.rules.Within(ids.UserSpace)
	least, _ = f.base.under(rules, 0).on(f.nodes)
	most, _ = f.base.under(rules, math.MaxInt).on(f.nodes)
	return least, most
}

// oddBelow returns the greatest odd number up to n, and at least 1.
func oddBelow(n int) int { return max((n-1)|1, 1) }
