package balancer

import (
	"cmp"

	"github.com/pontoon-kv/pontoon/internal/rule"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

const (
	// defaultReplicas is the replication factor that any cluster reaches as it grows, also by --join alone.
	defaultReplicas = 3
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

// on returns the numbers of voters if only so many nodes can hold replicas.
func (f factor) on(nodes int) (ranges, placement int) {
	fit := func(wanted int) int {
		if nodes >= wanted {
			return wanted
		}
		return oddBelow(nodes) // an even number tolerates no more failures than the odd one below it
	}
	ranges = max(fit(f.ranges), min(f.declared, nodes))
	// Copies of the ranges are of no use without a copy of the catalog.
	return ranges, max(fit(f.placement), min(ranges, f.placement))
}

// Votes reports whether a node can hold voters: it has started, is no learner, and stays in the cluster.
func (n *Node) Votes() bool { return n.State < Leaving && !n.Expected && !ids.IsLearner(n.Labels) }

// Voters returns how many voters a range without a rule and the placement group should have while all nodes are up.
func (c *Cluster) Voters() (ranges, placement int) {
	f := c.Factors()
	return f.base.on(f.nodes)
}

// under returns the factor of the ranges that have a rule.
func (f factor) under(r *rule.Rule) factor {
	if r != nil && r.Replicas > 0 {
		f.ranges, f.declared = r.Replicas, min(f.declared, r.Replicas)
	}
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

// Of returns how many voters a range should have. One that has yet to be split at a rule's boundary keeps its
// number, unless all of its parts need more or all need fewer.
func (f Factors) Of(d *ids.Descriptor) int {
	if d.ID == ids.PlacementRange {
		_, voters := f.base.on(f.nodes)
		return voters
	}
	_, rules := f.rules.Within(d.Span)
	least, most := f.nodes+1, 0
	for _, r := range rules {
		voters, _ := f.base.under(r).on(f.nodes)
		least, most = min(least, voters), max(most, voters)
	}
	return min(max(d.Voters(), least), most)
}

// oddBelow returns the greatest odd number up to n, and at least 1.
func oddBelow(n int) int { return max((n-1)|1, 1) }
