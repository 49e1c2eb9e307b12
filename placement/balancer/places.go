package balancer

import (
	"cmp"
	"math"
	"slices"
)

// places is the tree of the nodes' locations: region, zone, rack, …, node. It finds the best node for one
// more replica of a range. This is the node that shares the fewest locations with the range's other replicas.
// Among equal ones, it is the node with the lowest key, that is, the least full.
//
// The search does not visit every node. The children of a vertex are sorted by their lowest keys, and
// children without a replica of the range differ only in their keys.
type places struct {
	levels   int // number of labels; the nodes are one level below
	vertices []vertex
	// path has the vertices of each node, from the widest label down to its leaf. They are -1 for unknown
	// nodes.
	path []int32
	// weight is the cost of two replicas that share a value, for each level. It exceeds the cost of all pairs
	// on the levels below.
	weight []uint64
}

type vertex struct {
	parent   int32 // -1: it is the root
	place    int32 // index among the parent's children
	children []int32
	// key is the lowest key below this vertex, and node is the node that has it.
	key  float64
	node int32
}

// These keys mark nodes that cannot take a replica: keyFull while the node is at its snapshot limit, and keyNone if it
// is ineligible.
var (
	keyFull = math.MaxFloat64
	keyNone = math.Inf(1)
)

// pairsMax is larger than the number of pairs of replicas that a range can have.
const pairsMax = 32

// labelsMax is the greatest number of labels for which the weights fit into their type.
const labelsMax = 12

// grow builds the tree for the nodes with an account. It leaves out labels that no node has.
func (t *places) grow(nodes []account, labels []string) {
	labels = slices.DeleteFunc(slices.Clone(labels), func(l string) bool {
		return !slices.ContainsFunc(nodes, func(a account) bool { return a.Labels[l] != "" })
	})
	labels = labels[:min(len(labels), labelsMax)]
	t.levels = len(labels)
	t.vertices = append(t.vertices[:0], vertex{parent: -1, key: keyNone})
	t.path, t.weight = t.path[:0], t.weight[:0]
	for w := range labels {
		t.weight = append(t.weight, uint64(math.Pow(pairsMax, float64(len(labels)-1-w))))
	}
	type edge struct {
		parent int32
		value  string
	}
	known := map[edge]int32{}
	for n := range nodes {
		at := int32(0)
		for _, l := range labels {
			e := edge{at, nodes[n].Labels[l]}
			next, ok := known[e]
			if !ok {
				next = t.add(at)
				known[e] = next
			}
			at = next
			t.path = append(t.path, at)
		}
		leaf := t.add(at)
		t.vertices[leaf].node = int32(n)
		t.path = append(t.path, leaf)
	}
}

func (t *places) add(parent int32) int32 {
	v := int32(len(t.vertices))
	t.vertices = append(t.vertices, vertex{parent: parent, place: int32(len(t.vertices[parent].children)), key: keyNone})
	t.vertices[parent].children = append(t.vertices[parent].children, v)
	return v
}

// addUnknown gives an unknown node a path that it shares with no other node.
func (t *places) addUnknown() {
	for range t.levels + 1 {
		t.path = append(t.path, -1)
	}
}

func (t *places) at(node int32, level int) int32 { return t.path[int(node)*(t.levels+1)+level] }

func (t *places) pathOf(node int32) []int32 { return t.path[int(node)*(t.levels+1):][:t.levels+1] }

// setKeys sets the keys of all leaves and sorts the tree.
func (t *places) setKeys(key func(node int32) float64) {
	// Parents come before their children. So this loop, which runs backwards, handles every child before its
	// parent.
	for v := len(t.vertices) - 1; v >= 0; v-- {
		x := &t.vertices[v]
		if len(x.children) == 0 {
			if v > 0 {
				x.key = key(x.node)
			}
			continue
		}
		slices.SortFunc(x.children, func(a, b int32) int {
			return cmp.Or(cmp.Compare(t.vertices[a].key, t.vertices[b].key), cmp.Compare(a, b))
		})
		for i, c := range x.children {
			t.vertices[c].place = int32(i)
		}
		x.key, x.node = t.vertices[x.children[0]].key, t.vertices[x.children[0]].node
	}
}

func (t *places) keyOf(node int32) float64 { return t.vertices[t.at(node, t.levels)].key }

// setKey changes the key of one node.
func (t *places) setKey(node int32, key float64) {
	v := t.at(node, t.levels)
	t.vertices[v].key = key
	for v > 0 {
		parent := t.vertices[v].parent
		t.reorder(parent, v)
		first := t.vertices[t.vertices[parent].children[0]]
		t.vertices[parent].key, t.vertices[parent].node = first.key, first.node
		v = parent
	}
}

// reorder moves a child whose key has changed to its new index.
func (t *places) reorder(parent, v int32) {
	children := t.vertices[parent].children
	key, i := t.vertices[v].key, t.vertices[v].place
	for ; i > 0 && t.vertices[children[i-1]].key > key; i-- {
		children[i] = children[i-1]
		t.vertices[children[i]].place = i
	}
	for ; int(i) < len(children)-1 && t.vertices[children[i+1]].key < key; i++ {
		children[i] = children[i+1]
		t.vertices[children[i]].place = i
	}
	children[i] = v
	t.vertices[v].place = i
}

// spot is a candidate node for a new replica.
type spot struct {
	node int32
	key  float64
	// cost is the cost of the locations that the new replica would share with the range's other replicas.
	cost uint64
}

// exists reports whether a node was found. free reports whether it can receive a snapshot now.
func (s spot) exists() bool { return s.key < keyNone }
func (s spot) free() bool   { return s.key < keyFull }

// find returns the best place for one more replica beside others.
func (t *places) find(others []int32) spot { return t.below(0, 0, others) }

// findAmong is find for some of the nodes. It visits each of them.
func (t *places) findAmong(nodes, others []int32) spot {
	best := spot{key: keyNone}
	for _, n := range nodes {
		s := spot{node: n, key: t.keyOf(n)}
		if !s.exists() || slices.Contains(others, n) {
			continue
		}
		for _, o := range others {
			s.cost += t.shared(n, o)
		}
		if s.beats(best) {
			best = s
		}
	}
	return best
}

func (s spot) beats(other spot) bool {
	return s.exists() && (!other.exists() || s.cost < other.cost || s.cost == other.cost && s.key < other.key)
}

// below finds the best node in the subtree of v. others must be in that subtree too.
func (t *places) below(v int32, level int, others []int32) spot {
	best := spot{key: keyNone}
	for _, c := range t.vertices[v].children {
		if !t.touched(c, level, others) {
			best = spot{node: t.vertices[c].node, key: t.vertices[c].key}
			break // the children after it are no better
		}
	}
	if best.exists() || level == t.levels {
		return best
	}
	var buf [8]int32
	for i, o := range others {
		c := t.at(o, level)
		if c < 0 || t.touched(c, level, others[:i]) {
			continue // unknown, or visited already
		}
		inside := buf[:0]
		for _, o := range others {
			if t.at(o, level) == c {
				inside = append(inside, o)
			}
		}
		s := t.below(c, level+1, inside)
		s.cost += t.weight[level] * uint64(len(inside))
		if s.beats(best) {
			best = s
		}
	}
	return best
}

func (t *places) touched(c int32, level int, others []int32) bool {
	for _, o := range others {
		if t.at(o, level) == c {
			return true
		}
	}
	return false
}

// shared returns the cost of replicas on two nodes.
func (t *places) shared(a, b int32) (cost uint64) {
	for level := range t.levels {
		if v := t.at(a, level); v < 0 || v != t.at(b, level) {
			return cost
		}
		cost += t.weight[level]
	}
	return cost
}

// cost returns the cost of replicas on these nodes: the sum over all pairs.
func (t *places) cost(nodes []int32) (cost uint64) {
	for i, a := range nodes {
		for _, b := range nodes[:i] {
			cost += t.shared(a, b)
		}
	}
	return cost
}

// leastCosts returns the least possible costs of n replicas, for n up to most.
func leastCosts(find func(others []int32) spot, most int) []uint64 {
	costs := make([]uint64, most+1)
	var nodes []int32
	for n := 1; n <= most; n++ {
		s := find(nodes)
		if !s.exists() {
			// There are fewer nodes than replicas, so no cost is too high.
			costs[n] = math.MaxUint64
			continue
		}
		costs[n] = costs[n-1] + s.cost
		nodes = append(nodes, s.node)
	}
	return costs
}
