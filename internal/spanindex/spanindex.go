// Package spanindex finds what overlaps a span in logarithmic time: the replicas of a node, or the spans of a request.
package spanindex

import (
	"bytes"
	"cmp"

	"github.com/pontoon-kv/pontoon/internal/ordered"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Index orders replicas by their start key. A range's start key never changes, so the index changes only when a
// replica is added or removed. The zero value is empty. Only calls to Around may run concurrently.
type Index[T any] struct {
	tree   ordered.Tree[entry]
	starts map[ids.RangeID][]byte
}

type entry struct {
	start   []byte
	id      ids.RangeID
	replica any // a T; the tree is not generic, so that only this package compiles it
}

//go:noinline
func newTree() ordered.Tree[entry] {
	return ordered.New(func(a, b entry) bool { return cmp.Or(bytes.Compare(a.start, b.start), cmp.Compare(a.id, b.id)) < 0 })
}

// Add adds the replica of a range, replacing an earlier one.
func (x *Index[T]) Add(d *ids.Descriptor, replica T) {
	if x.tree == nil {
		x.starts = map[ids.RangeID][]byte{}
		x.tree = newTree()
	}
	x.Remove(d.ID)
	x.starts[d.ID] = d.Span.Start
	x.tree.Set(entry{d.Span.Start, d.ID, replica})
}

// Remove removes the replica of a range, if there is one.
func (x *Index[T]) Remove(id ids.RangeID) {
	if start, ok := x.starts[id]; ok {
		delete(x.starts, id)
		x.tree.Delete(entry{start: start, id: id})
	}
}

// Around returns the last replica that starts before a span, and those that start in it, in key order.
//
// If any replica that starts before the span has keys in it, that last one does too. Replicas overlap each other
// only while a split or a merge is being applied, and then the inner ones extend to the end of the outer one.
func (x *Index[T]) Around(span ids.Span) (replicas []T) {
	if x.tree == nil {
		return nil
	}
	first := entry{start: span.Start} // ID 0 sorts before all replicas with this start
	x.tree.Descend(first, func(e entry) bool {
		replicas = append(replicas, e.replica.(T))
		return false
	})
	x.tree.Ascend(first, func(e entry) bool {
		inside := bytes.Compare(e.start, span.End) < 0
		if inside {
			replicas = append(replicas, e.replica.(T))
		}
		return inside
	})
	return replicas
}
