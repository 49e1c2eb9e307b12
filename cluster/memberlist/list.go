// Package memberlist keeps a node's durable copy of the cluster's membership, by which it judges its peers without a
// quorum.
//
// A list is a committed state of the catalog, stamped with its log index. Placement replicas take it from their
// catalogs. Other nodes see the index in a peer's greeting, and fetch the list if it is newer (see package identity).
//
// # Rules
//
//   - A list takes effect only once it is durable.
//   - The removed set only grows, even if a recovery continues from a catalog that lacks a removal.
//   - A recovery adds its lost nodes as declared. No quorum has agreed, so they must not store that as their removal.
//   - A list from the other side of a split is ignored.
//   - A node that is removed while it is connected may finish its requests, and is rejected after that.
package memberlist

import (
	"cmp"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/revision/jump"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// List is the membership as a node knows it. It is shared, and never modified. Nodes store and send it as JSON.
type List struct {
	// Index is placement.Membership.Index. A recovery skips indexes, so it also orders the lists of two lineages.
	Index uint64 `json:"index"`
	// Lineage counts the recoveries that have rebuilt the placement group.
	Lineage  uint64               `json:"lineage,omitempty"`
	Nodes    []placement.NodeInfo `json:"nodes"`  // including removed ones
	Voters   []ids.NodeID         `json:"voters"` // of the placement group
	Declared []ids.NodeID         `json:"declared,omitempty"`
}

// Of returns the list of a catalog.
func Of(m placement.Membership) *List {
	l := &List{Index: m.Index, Lineage: uint64(m.Group.Generation / jump.Rebuild)}
	for _, n := range m.Nodes {
		if n.Features = nil; gone(n) { // most of a record's size, and of no use here
			n = tombstone(n)
		}
		l.Nodes = append(l.Nodes, n)
	}
	for _, r := range m.Group.Replicas {
		if !r.Learner && !r.Leaving {
			l.Voters = append(l.Voters, r.Node)
		}
	}
	return l
}

func gone(n placement.NodeInfo) bool { return n.State == pontoonpb.NodeState_NODE_GONE }

func tombstone(n placement.NodeInfo) placement.NodeInfo {
	return placement.NodeInfo{ID: n.ID, Name: n.Name, DiskID: n.DiskID, State: pontoonpb.NodeState_NODE_GONE}
}

// Node returns the record of a node. It is zero for an unknown one, which may have just joined.
func (l *List) Node(id ids.NodeID) placement.NodeInfo {
	for i := range l.Nodes {
		if l.Nodes[i].ID == id {
			return l.Nodes[i]
		}
	}
	return placement.NodeInfo{}
}

// Members returns the nodes whose removal has not been committed.
func (l *List) Members() []placement.NodeInfo { return slices.DeleteFunc(slices.Clone(l.Nodes), gone) }

// Removed returns the nodes whose removal has been committed.
func (l *List) Removed() (out []ids.NodeID) {
	for _, n := range l.Nodes {
		if gone(n) {
			out = append(out, n.ID)
		}
	}
	return out
}

// Has reports whether a node is listed, and is neither removed nor declared lost.
func (l *List) Has(id ids.NodeID) bool {
	n := l.Node(id)
	return n.ID != 0 && !gone(n) && !slices.Contains(l.Declared, id)
}

// Without returns a list in which further nodes are removed or declared lost.
func (l *List) Without(removed, declared []ids.NodeID) *List {
	out := *l
	out.Nodes = slices.DeleteFunc(slices.Clone(l.Nodes), func(n placement.NodeInfo) bool { return slices.Contains(removed, n.ID) })
	for _, id := range removed {
		n := l.Node(id)
		n.ID = id
		out.Nodes = append(out.Nodes, tombstone(n))
	}
	slices.SortFunc(out.Nodes, func(a, b placement.NodeInfo) int { return cmp.Compare(a.ID, b.ID) })
	out.Declared = slices.Compact(slices.Sorted(slices.Values(slices.Concat(l.Declared, declared))))
	return &out
}

// followedBy returns next, with the removals of both lists.
func (l *List) followedBy(next *List) *List {
	merged := *next
	merged.Index = max(l.Index, next.Index)
	// An unfinished recovery must reach each survivor itself: it may be running on the wrong side of a partition.
	merged.Declared = slices.DeleteFunc(slices.Clone(next.Declared), func(id ids.NodeID) bool { return !gone(next.Node(id)) })
	return merged.Without(l.Removed(), l.Declared)
}

// leadsTo reports whether a peer's list continues this one. It does not if it still has a removed node, or if it comes
// from a recovery in which this node took no part: all survivors reject the lost nodes before the lineage changes.
func (l *List) leadsTo(next *List) bool {
	return next.Index > l.Index && !slices.ContainsFunc(l.Removed(), next.Has) &&
		(next.Lineage == l.Lineage || len(l.Declared) > 0 && !slices.ContainsFunc(next.Declared, l.Has))
}
