package spanindex

import (
	"bytes"
	"iter"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// List indexes a fixed list of spans, which may overlap each other. The zero value is empty.
type List struct {
	// nodes are sorted by their start. They form a tree: the middle of a slice is the parent of both halves.
	nodes []node
}

type node struct {
	span     ids.Span
	position int
	reach    []byte // the greatest end in its subtree
}

// NewList indexes the spans at the positions below n.
func NewList(n int, spanAt func(position int) ids.Span) List {
	nodes := make([]node, n)
	for i := range nodes {
		nodes[i] = node{span: spanAt(i), position: i}
	}
	slices.SortFunc(nodes, func(a, b node) int { return bytes.Compare(a.span.Start, b.span.Start) })
	setReach(nodes)
	return List{nodes}
}

func setReach(tree []node) (reach []byte) {
	if len(tree) == 0 {
		return nil
	}
	middle := len(tree) / 2
	root := &tree[middle]
	ends := [][]byte{setReach(tree[:middle]), root.span.End, setReach(tree[middle+1:])}
	root.reach = slices.MaxFunc(ends, bytes.Compare)
	return root.reach
}

// Overlapping yields the positions of the spans that overlap a span. Each takes logarithmic time.
func (l List) Overlapping(span ids.Span) iter.Seq[int] {
	return func(yield func(int) bool) {
		search(l.nodes, span, func(n *node) bool { return !n.span.Overlaps(span) || yield(n.position) })
	}
}

// search visits the nodes that it cannot rule out. It stops and returns false when visit does.
func search(tree []node, span ids.Span, visit func(*node) bool) bool {
	if len(tree) == 0 {
		return true
	}
	middle := len(tree) / 2
	root := &tree[middle]
	if bytes.Compare(root.reach, span.Start) <= 0 {
		return true
	}
	if !search(tree[:middle], span, visit) || !visit(root) {
		return false
	}
	return bytes.Compare(span.End, root.span.Start) <= 0 || search(tree[middle+1:], span, visit)
}
