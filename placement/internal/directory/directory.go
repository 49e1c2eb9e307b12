// Package directory indexes the range descriptors of the placement group's catalog by ID, by key and by node.
//
// Descriptors may overlap and leave gaps, because the two halves of a split are reported separately.
package directory

import (
	"bytes"
	"cmp"
	"iter"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/ordered"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Directory is a set of descriptors in copy-on-write B-trees. Lookups and updates take logarithmic time, plus
// a step for each split that is only half reported. It is not safe for concurrent use, but see Snapshot.
type Directory struct {
	byID    ordered.Tree[*ids.Descriptor]
	byStart ordered.Tree[*ids.Descriptor]
	// wide has the descriptors that extend past the start of their successor in byStart. A search by start key
	// would miss them.
	wide   ordered.Tree[*ids.Descriptor]
	byNode ordered.Tree[Replica]
}

// Replica is an entry of the index by node. It repeats parts of the descriptor, so that a scan follows no pointers.
type Replica struct {
	Node       ids.NodeID
	Range      ids.RangeID
	Generation ids.Generation
	Voter      ids.ReplicaID // 0 for a learner
}

func replicaBefore(a, b Replica) bool {
	return a.Node < b.Node || a.Node == b.Node && a.Range < b.Range
}

// New returns an empty directory.
func New() *Directory {
	return &Directory{
		byID:    ordered.New(func(a, b *ids.Descriptor) bool { return a.ID < b.ID }),
		byStart: ordered.New(startsBefore),
		wide:    ordered.New(startsBefore),
		byNode:  ordered.New(replicaBefore),
	}
}

func startsBefore(a, b *ids.Descriptor) bool {
	return cmp.Or(bytes.Compare(a.Span.Start, b.Span.Start), cmp.Compare(a.ID, b.ID)) < 0
}

// Snapshot returns a copy in constant time. Taking it needs exclusive access to the directory. Reading it needs
// no lock, even while the directory changes.
func (t *Directory) Snapshot() *Directory {
	return &Directory{byID: ordered.Copy(t.byID), byStart: ordered.Copy(t.byStart), wide: ordered.Copy(t.wide), byNode: ordered.Copy(t.byNode)}
}

// Get returns the descriptor of a range, or nil.
func (t *Directory) Get(id ids.RangeID) *ids.Descriptor {
	d, _ := t.byID.Get(&ids.Descriptor{ID: id})
	return d
}

// All returns all descriptors, by ID.
func (t *Directory) All() []*ids.Descriptor { return t.byID.Items() }

// InKeyOrder returns all descriptors, by start key. The placement group's is the first.
func (t *Directory) InKeyOrder() []*ids.Descriptor { return t.byStart.Items() }

// Len returns the number of descriptors.
func (t *Directory) Len() int { return t.byID.Len() }

// From iterates over the descriptors by ID, starting at first.
func (t *Directory) From(first ids.RangeID) iter.Seq[*ids.Descriptor] {
	return func(yield func(*ids.Descriptor) bool) { t.byID.Ascend(&ids.Descriptor{ID: first}, yield) }
}

// On iterates over the replicas on a node, by range ID.
func (t *Directory) On(node ids.NodeID) iter.Seq[Replica] {
	return func(yield func(Replica) bool) {
		t.byNode.Ascend(Replica{Node: node}, func(r Replica) bool { return r.Node == node && yield(r) })
	}
}

// Touching iterates, by start key, over the descriptors that overlap a span or end at its start.
func (t *Directory) Touching(span ids.Span) iter.Seq[*ids.Descriptor] {
	return func(yield func(*ids.Descriptor) bool) {
		first := &ids.Descriptor{Span: span} // ID 0 sorts before all ranges with this start
		if before := t.predecessor(first); before != nil {
			first = before
		}
		visit := func(d *ids.Descriptor) bool {
			return bytes.Compare(d.Span.Start, span.End) < 0 && (bytes.Compare(d.Span.End, span.Start) < 0 || yield(d))
		}
		more := true
		t.wide.Scan(func(d *ids.Descriptor) bool {
			if !startsBefore(d, first) {
				return false
			}
			more = visit(d)
			return more
		})
		if more {
			t.byStart.Ascend(first, visit)
		}
	}
}

// Update stores a descriptor if it is newer than the known one, and deletes the ranges that it has absorbed.
// It returns their IDs in order. A late descriptor of an absorbed range is not stored.
func (t *Directory) Update(d *ids.Descriptor) (stored bool, absorbed []ids.RangeID) {
	if old := t.Get(d.ID); old != nil && old.Generation >= d.Generation {
		return false, nil
	}
	for o := range t.Touching(d.Span) {
		if o.Outlives(d) {
			return false, nil
		}
		if d.Outlives(o) {
			absorbed = append(absorbed, o.ID)
		}
	}
	slices.Sort(absorbed)
	for _, id := range absorbed {
		t.remove(id)
	}
	t.Put(d)
	return true, absorbed
}

// Put stores a descriptor unconditionally, replacing the one with its ID.
func (t *Directory) Put(d *ids.Descriptor) {
	t.remove(d.ID)
	for _, r := range d.Replicas {
		entry := Replica{Node: r.Node, Range: d.ID, Generation: d.Generation}
		if !r.Learner {
			entry.Voter = r.Replica
		}
		t.byNode.Set(entry)
	}
	t.byID.Set(d)
	t.byStart.Set(d)
	t.classify(d)
	t.classify(t.predecessor(d))
}

func (t *Directory) remove(id ids.RangeID) {
	if d, ok := t.byID.Delete(&ids.Descriptor{ID: id}); ok {
		for _, r := range d.Replicas {
			t.byNode.Delete(Replica{Node: r.Node, Range: id})
		}
		t.byStart.Delete(d)
		t.wide.Delete(d)
		t.classify(t.predecessor(d))
	}
}

// predecessor returns the last descriptor that sorts before d in byStart, or nil.
func (t *Directory) predecessor(d *ids.Descriptor) (before *ids.Descriptor) {
	t.byStart.Descend(d, func(o *ids.Descriptor) bool {
		if o != d {
			before = o
		}
		return before == nil
	})
	return before
}

// classify updates whether a descriptor is in wide, after its successor has changed. d may be nil.
func (t *Directory) classify(d *ids.Descriptor) {
	if d == nil {
		return
	}
	t.wide.Delete(d)
	t.byStart.Ascend(d, func(next *ids.Descriptor) bool {
		if next != d && bytes.Compare(next.Span.Start, d.Span.End) < 0 {
			t.wide.Set(d)
		}
		return next == d
	})
}
