package heat

import (
	"math/rand/v2"
	"sync"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// notesMax bounds the notes of each kind between two folds. If there are more, a random choice is kept. 2,000
// notes tell the share of a prefix to about 1 %.
const notesMax = 2048

// leftMax bounds the loads of ranges that have left the node between two folds.
const leftMax = 1024

// Sampler holds a choice of the keys that were used since the last fold. Its methods may be called
// concurrently. Those that get notes take a nil Sampler, which ignores them.
type Sampler struct {
	mu struct {
		sync.Mutex
		notes [kinds]choice // by the kind of request; none of kind Bytes
		left  []Load
	}
}

// note is a request, or a number of them for the same keys.
type note struct {
	source     ids.RangeID
	start, end string // end "": no end
	stands     uint64 // number of requests
	bytes      uint64 // of these requests
}

// choice is a random choice of notes: each that came has the same chance to be in it.
type choice struct {
	notes []note
	came  int
}

// Load is what a source has counted since the last fold.
type Load struct {
	// Source is the range, or 0 for the watches of the node.
	Source ids.RangeID
	Span   ids.Span // of the range, with addressed keys; empty: all keys
	Counts Counts
}

// Note records the keys of a request of a kind, as said by Counter. They are clients' keys. bytes is the size
// of what the request wrote. Note does not keep the span.
func (s *Sampler) Note(kind int, source ids.RangeID, keys ids.Span, stands uint64, bytes int) {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	c := &s.mu.notes[kind]
	c.came++
	i := len(c.notes)
	if i == notesMax {
		if i = rand.IntN(c.came); i >= notesMax {
			return
		}
	} else {
		c.notes = append(c.notes, note{})
	}
	c.notes[i] = note{
		source: source, start: startOf(keys), end: endOf(keys), stands: stands, bytes: stands * uint64(bytes),
	}
}

// Left records the last load of a range that has left the node.
func (s *Sampler) Left(l Load) {
	if s == nil || l.Counts == (Counts{}) {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.mu.left) < leftMax {
		s.mu.left = append(s.mu.left, l)
		return
	}
	last := &s.mu.left[leftMax-1] // it becomes the load of many ranges, which lies anywhere
	last.Source, last.Span = 0, ids.Span{}
	last.Counts.add(&l.Counts)
}

// Fold returns buckets with the given loads and those of ranges that have left, and forgets all notes.
func (s *Sampler) Fold(loads []Load) []Bucket {
	s.mu.Lock()
	notes, left := s.mu.notes, s.mu.left
	s.mu.notes, s.mu.left = [kinds]choice{}, nil
	s.mu.Unlock()
	bySource := map[ids.RangeID]*[kinds][]note{}
	for kind := range notes {
		for _, n := range notes[kind].notes {
			of := bySource[n.source]
			if of == nil {
				of = new([kinds][]note)
				bySource[n.source] = of
			}
			of[kind] = append(of[kind], n)
		}
	}
	var pieces []piece
	for _, all := range [][]Load{loads, left} {
		for i := range all {
			pieces = all[i].lay(pieces, bySource[all[i].Source])
		}
	}
	return tidy(lay(pieces))
}
