// Package keyfilter selects the events that a range's feed sends to another node.
package keyfilter

import (
	"sync"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/tidwall/btree"
)

// Change adds a span to a Set, or reverts an earlier addition.
type Change struct {
	Span   ids.Span
	Remove bool
}

// Applied confirms the changes to a feed's filter.
type Applied struct {
	Index   uint64       // they apply to all batches with a greater index
	Skipped ids.Revision // the greatest revision that the feed has left out so far
}

// Set is a multiset of spans, which may overlap. The zero value is empty. It is safe for concurrent use.
type Set struct {
	mu sync.Mutex
	// steps has the keys at which the number of covering spans changes, and that number.
	steps any // hidden from importers, as package ordered explains; an interface would make lookups allocate
	// keys counts the spans of one key. As steps, they would make each change of a span around them slow.
	keys map[string]int
}

func stepsLocked(s *Set) *btree.Map[string, int] {
	if s.steps == nil {
		s.steps = new(btree.Map[string, int])
	}
	return s.steps.(*btree.Map[string, int])
}

// Apply makes a change.
func (s *Set) Apply(c Change) {
	if c.Span.Empty() {
		return
	}
	start, end, delta := string(c.Span.Start), string(c.Span.End), 1
	if c.Remove {
		delta = -1
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if end == start+"\x00" {
		if s.keys == nil {
			s.keys = map[string]int{}
		}
		if s.keys[start] += delta; s.keys[start] == 0 {
			delete(s.keys, start)
		}
		return
	}
	stepsLocked(s).Set(start, s.depthLocked(start))
	stepsLocked(s).Set(end, s.depthLocked(end))
	var inside []string
	stepsLocked(s).Ascend(start, func(key string, _ int) bool {
		if key < end {
			inside = append(inside, key)
		}
		return key < end
	})
	for _, key := range inside {
		stepsLocked(s).Set(key, s.depthLocked(key)+delta)
	}
	for _, key := range [...]string{start, end} {
		if depth, _ := stepsLocked(s).Delete(key); depth != s.depthLocked(key) {
			stepsLocked(s).Set(key, depth)
		}
	}
}

// Contains reports whether any span contains a key, in logarithmic time.
func (s *Set) Contains(key []byte) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.keys[string(key)] > 0 || s.depthLocked(string(key)) > 0
}

func (s *Set) depthLocked(key string) (depth int) {
	stepsLocked(s).Descend(key, func(_ string, n int) bool {
		depth = n
		return false
	})
	return depth
}
