package watch

import (
	"math/rand/v2"

	"github.com/pontoon-kv/pontoon/watch/internal/stream"
)

// watcher is a client's watch, with its place in the ordering. There may be 100,000 of them, so each field counts.
type watcher struct {
	stream.Watcher

	// These are guarded by the mu of its fan-in.
	node       *node // its node in the watcherSet's interval tree, if it watches a span
	next, prev *watcher
	slot       int32 // its index in fanIn.gathers + 1, during a dispatch
	in         bool  // it is in its fan-in's watcherSet

	misses uint32 // Hub.misses at creation
}

// watcherOf returns the watcher that a stream's Watcher is part of.
func watcherOf(w *stream.Watcher) *watcher { return w.Member.(*watcher) }

// fanIn returns the watcher's fan-in, or nil if it has none yet or has left it.
func (w *watcher) fanIn() *fanIn {
	m, _ := w.FanIn().(*fanIn)
	return m
}

// watcherSet finds the watchers of a key. Watchers of a single key are in a map. Watchers of spans are in an
// interval tree: a treap ordered by (start, end), whose nodes know the greatest end below them.
type watcherSet struct {
	keys map[string]*watcher // the first of a list, linked by next
	root *node
	n    int
}

// node holds all watchers of one span, as a list.
type node struct {
	start, end  string
	top         string // the greatest end of the subtree
	left, right *node
	head        *watcher
	priority    uint32
}

func (s *watcherSet) add(w *watcher) {
	if w.in {
		panic("watch: a watcher is added twice")
	}
	w.in = true
	s.n++
	if w.End == "" {
		if s.keys == nil {
			s.keys = map[string]*watcher{}
		}
		w.link(s.keys[w.Key])
		s.keys[w.Key] = w
		return
	}
	n := s.find(w.Key, w.End)
	if n == nil {
		n = &node{start: w.Key, end: w.End, top: w.End, priority: rand.Uint32()}
		s.root = insert(s.root, n)
	}
	w.node = n
	w.link(n.head)
	n.head = w
}

// link inserts the watcher before the first of a list.
func (w *watcher) link(first *watcher) {
	if w.next = first; first != nil {
		first.prev = w
	}
}

// remove removes the watcher. It returns false if it is not in the set.
func (s *watcherSet) remove(w *watcher) bool {
	if !w.in {
		return false
	}
	w.in = false
	s.n--
	n, next, first := w.node, w.next, w.prev == nil
	if !first {
		w.prev.next = next
	}
	if next != nil {
		next.prev = w.prev
	}
	w.node, w.next, w.prev = nil, nil, nil
	switch {
	case !first:
	case n == nil && next == nil:
		delete(s.keys, w.Key)
	case n == nil:
		s.keys[w.Key] = next
	case next == nil:
		s.root = remove(s.root, n)
	default:
		n.head = next
	}
	return true
}

// stab calls f for all watchers of a key. f must not remove any.
func (s *watcherSet) stab(key []byte, f func(*watcher)) {
	s.keys[string(key)].each(f)
	stab(s.root, key, f)
}

// all returns every watcher.
func (s *watcherSet) all() []*watcher {
	out := make([]*watcher, 0, s.n)
	collect := func(w *watcher) { out = append(out, w) }
	for _, first := range s.keys {
		first.each(collect)
	}
	walk(s.root, collect)
	return out
}

// each calls f for a list's watchers.
func (w *watcher) each(f func(*watcher)) {
	for ; w != nil; w = w.next {
		f(w)
	}
}

func (n *node) before(start, end string) bool {
	return n.start < start || n.start == start && n.end < end
}

func (n *node) fix() {
	n.top = n.end
	if n.left != nil {
		n.top = max(n.top, n.left.top)
	}
	if n.right != nil {
		n.top = max(n.top, n.right.top)
	}
}

func (s *watcherSet) find(start, end string) *node {
	n := s.root
	for n != nil && (n.start != start || n.end != end) {
		if n.before(start, end) {
			n = n.right
		} else {
			n = n.left
		}
	}
	return n
}

func insert(t, n *node) *node {
	switch {
	case t == nil:
		return n
	case t.priority < n.priority:
		n.left, n.right = split(t, n)
		n.fix()
		return n
	case t.before(n.start, n.end):
		t.right = insert(t.right, n)
	default:
		t.left = insert(t.left, n)
	}
	t.fix()
	return t
}

// split splits a tree into the nodes before n and the nodes after n.
func split(t, n *node) (left, right *node) {
	if t == nil {
		return nil, nil
	}
	if t.before(n.start, n.end) {
		t.right, right = split(t.right, n)
		t.fix()
		return t, right
	}
	left, t.left = split(t.left, n)
	t.fix()
	return left, t
}

func remove(t, n *node) *node {
	switch {
	case t == n:
		return join(t.left, t.right)
	case t.before(n.start, n.end):
		t.right = remove(t.right, n)
	default:
		t.left = remove(t.left, n)
	}
	t.fix()
	return t
}

func join(a, b *node) *node {
	switch {
	case a == nil:
		return b
	case b == nil:
		return a
	case a.priority > b.priority:
		a.right = join(a.right, b)
		a.fix()
		return a
	}
	b.left = join(a, b.left)
	b.fix()
	return b
}

func stab(t *node, key []byte, f func(*watcher)) {
	for t != nil && string(key) < t.top {
		stab(t.left, key, f)
		if string(key) < t.start {
			return
		}
		if string(key) < t.end {
			t.head.each(f)
		}
		t = t.right
	}
}

func walk(t *node, f func(*watcher)) {
	if t != nil {
		walk(t.left, f)
		t.head.each(f)
		walk(t.right, f)
	}
}
