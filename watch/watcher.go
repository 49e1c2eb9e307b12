package watch

import (
	"math/rand/v2"
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// The flags of a watcher.
const (
	noPut uint8 = 1 << iota
	noDelete
	prevKV
	fragment
	progressNotify
	atTenantFloor // it starts at the floor of its client's tenant
)

// watcherState says which part of the package holds a watcher.
type watcherState uint8

const (
	joining  watcherState = iota // new, moved or caught up: waits for its fan-in
	catching                     // reads history, or waits for a worker that reads it
	behind                       // its stream is full
	synced                       // in its fan-in's set
	dead                         // canceled by compaction; keeps its id until the client cancels it
	gone                         // canceled, or its stream is over
	revoked                      // canceled while it was held: see hold.go
)

// watcher is one watch of a client. There may be 100,000 of them, so each field counts.
type watcher struct {
	// These are set at creation. key and end are addressed. end is empty if only the one key is watched.
	st       *stream
	key, end string
	id       int64
	start    ids.Revision // the revision that the client requested

	// pos is the watcher's position: everything at or below it is queued or filtered out. While the watcher is synced,
	// so is everything up to the fan-in's frontier. The owner of the watcher's catchUp writes pos. While the watcher is
	// synced, it is written under the fan-in's mu.
	pos atomic.Int64

	m    *fanIn // guarded by st.mu; nil once detached
	hold *hold  // guarded by st.mu; nil unless the watcher is held

	notified ids.Revision // guarded by st.mu: the revision of its last progress notification

	// These are guarded by m.mu.
	node       *node // its node in the watcherSet's interval tree, if it watches a span
	next, prev *watcher
	slot       int32 // its index in fanIn.gathers + 1, during a dispatch
	in         bool  // it is in its fan-in's watcherSet

	misses    uint32       // Hub.misses at creation
	extraWait atomic.Int32 // milliseconds that are added to fetchWaitMs

	queued int32  // guarded by st.mu: its unsent items with events
	turn   uint32 // guarded by st.mu: streamState.turns when the last of them was queued

	flags  uint8
	state  watcherState // guarded by st.mu
	due    bool         // guarded by st.mu: send a progress notification at the next tick
	cutOff bool         // guarded by st.mu: it is dead, and its queued responses are dropped
	sent   rate         // the rate of events sent; guarded by st.mu
}

func (w *watcher) span() ids.Span {
	start := []byte(w.key)
	if w.end == "" {
		return ids.Span{Start: start, End: ids.Next(start)}
	}
	return ids.Span{Start: start, End: []byte(w.end)}
}

// covers reports whether the watcher's span contains an addressed key.
func (w *watcher) covers(key []byte) bool {
	if w.end == "" {
		return string(key) == w.key
	}
	return string(key) >= w.key && string(key) < w.end
}

// wants reports whether the watcher needs an event of its span.
func (w *watcher) wants(ev *Event) bool {
	if int64(ev.Rev) <= w.pos.Load() {
		return false
	}
	if ev.Tombstone {
		return w.flags&noDelete == 0
	}
	return w.flags&noPut == 0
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
	if w.end == "" {
		if s.keys == nil {
			s.keys = map[string]*watcher{}
		}
		w.link(s.keys[w.key])
		s.keys[w.key] = w
		return
	}
	n := s.find(w.key, w.end)
	if n == nil {
		n = &node{start: w.key, end: w.end, top: w.end, priority: rand.Uint32()}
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
		delete(s.keys, w.key)
	case n == nil:
		s.keys[w.key] = next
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

// startsAtFloor reports whether an event is at the compaction revision, and the watcher asked to start there. As in
// etcd, it then sees only what the compaction leaves. A watcher that a compaction has overtaken gets everything, or is
// canceled.
func (w *watcher) startsAtFloor(ev *Event, floor ids.Revision) bool {
	return ev.Rev == w.start && (w.start == floor || w.flags&atTenantFloor != 0)
}
