package rangegroup

import (
	"bytes"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/observe/crossing"
	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

// This file chooses where to split a range by size; loadsplit.go does so by load. Keys are mostly paths
// (/registry/pods/ns/name), and a client that lists a directory should find it in one range. So a split by size falls
// between two directories if there is such a boundary near the middle, and prefers those closer to the root.

// SplitPoint is the size of a range, and the key that divides it in the middle.
type SplitPoint struct {
	Bytes uint64
	// History is the part of Bytes that compaction can remove.
	History uint64
	Keys    int64
	// Middle is an addressed key, nil if the range has fewer than two keys.
	Middle []byte
	// Cuts are the alternatives to Middle, and Middle itself, in key order. A lease range has none.
	Cuts []crossing.Cut
}

// findSplit reads all keys of a span.
func findSplit(view *storage.View, span ids.Span) (SplitPoint, error) {
	if ids.SystemSpan.Covers(span) {
		return findLeaseSplit(view, span)
	}
	var s splitKeyFinder
	var history uint64
	err := view.VersionSizes(span, func(key []byte, all, newest int) bool {
		s.add(key, all)
		history += uint64(all - newest)
		return true
	})
	return SplitPoint{Bytes: s.total, History: history, Keys: s.keys, Middle: s.middle(), Cuts: s.cuts()}, err
}

// findLeaseSplit is findSplit for a lease range. It counts leases as keys, and returns the median lease.
func findLeaseSplit(view *storage.View, span ids.Span) (p SplitPoint, err error) {
	err = view.ScanSystem(span, func(key, value []byte) bool {
		if p.Bytes += uint64(len(key) + len(value)); startsLease(key) {
			p.Keys++
		}
		return true
	})
	if err != nil || p.Keys < 2 {
		return p, err
	}
	before := p.Keys / 2
	err = view.ScanSystem(span, func(key, _ []byte) bool {
		if startsLease(key) {
			if before--; before < 0 {
				p.Middle = bytes.Clone(key)
			}
		}
		return p.Middle == nil
	})
	return p, err
}

// splitKeyFinder finds the middle of a sorted stream of keys, in bounded memory. It divides the stream into stretches
// of equal size and keeps the best boundary of each. When there are too many stretches, it doubles their size.
type splitKeyFinder struct {
	total     uint64
	keys      int64
	last      []byte
	stretch   uint64 // the size of each stretch, in bytes
	begun     uint64 // offset of the newest stretch
	bounds    []boundary
	candidate boundary
}

// boundary is a place between two keys.
type boundary struct {
	at    uint64 // bytes before it
	depth int    // directories that the keys on both sides share
	key   []byte
}

const (
	stretchLeast = 16 << 10
	stretchesMax = 1024
	// A boundary closer to the root is preferred if it leaves at least this share of the bytes on the smaller side.
	cutShareLeast = 0.3
	// cutParts is the number of equal parts of a range, each of which offers one cut.
	cutParts = 16
)

func (s *splitKeyFinder) add(key []byte, size int) {
	if s.stretch == 0 {
		s.stretch = stretchLeast
	}
	if s.last != nil {
		b := boundaryOf(s.last, key)
		b.at = s.total
		if s.candidate.key == nil || b.depth < s.candidate.depth {
			b.key = bytes.Clone(b.key)
			s.candidate = b
		}
		if s.total-s.begun >= s.stretch {
			s.bounds, s.candidate, s.begun = append(s.bounds, s.candidate), boundary{}, s.total
		}
	}
	if len(s.bounds) >= stretchesMax {
		s.halve()
	}
	s.last = append(s.last[:0], key...)
	s.total += uint64(size)
	s.keys++
}

// halve merges neighboring stretches in pairs.
func (s *splitKeyFinder) halve() {
	keep := s.bounds[:0]
	for i := 0; i+1 < len(s.bounds); i += 2 {
		b := s.bounds[i]
		if s.bounds[i+1].depth < b.depth {
			b = s.bounds[i+1]
		}
		keep = append(keep, b)
	}
	clear(s.bounds[len(keep):])
	s.bounds, s.stretch = keep, 2*s.stretch
}

// boundaries returns the best boundary of each stretch, including the unfinished one.
func (s *splitKeyFinder) boundaries() []boundary {
	if s.candidate.key == nil {
		return s.bounds
	}
	return append(slices.Clip(s.bounds), s.candidate)
}

// cuts returns the boundary closest to the root in each of cutParts parts. In the middle's part, it returns the middle.
func (s *splitKeyFinder) cuts() (cuts []crossing.Cut) {
	middle := s.middle()
	var best [cutParts + 1]boundary
	for _, b := range s.boundaries() {
		chosen := &best[b.at*cutParts/max(s.total, 1)]
		better := b.depth < chosen.depth && !bytes.Equal(chosen.key, middle)
		if chosen.key == nil || better || bytes.Equal(b.key, middle) {
			*chosen = b
		}
	}
	for _, b := range best {
		if b.key != nil {
			cuts = append(cuts, crossing.Cut{Key: b.key, Below: float64(b.at) / float64(max(s.total, 1))})
		}
	}
	return cuts
}

// middle returns the best boundary near the middle, or nil if there is no boundary.
func (s *splitKeyFinder) middle() []byte {
	bounds := s.boundaries()
	off := func(b boundary) uint64 { return max(b.at, s.total-b.at) - s.total/2 }
	var best *boundary
	for i := range bounds {
		b := &bounds[i]
		near := float64(min(b.at, s.total-b.at)) >= cutShareLeast*float64(s.total)
		switch {
		case best == nil:
		case near && b.depth < best.depth && float64(min(best.at, s.total-best.at)) >= cutShareLeast*float64(s.total):
		case off(*b) < off(*best) && (b.depth <= best.depth || !near || float64(min(best.at, s.total-best.at)) < cutShareLeast*float64(s.total)):
		default:
			continue
		}
		best = b
	}
	if best == nil {
		return nil
	}
	return best.key
}

// directoryNameMax is how much longer than necessary a boundary may be in order to name a whole directory.
const directoryNameMax = 64

// boundaryOf returns the shortest key above a and not above b. If that is within the name of a directory, it returns
// the directory, so that its future keys are not divided. b must be greater than a.
func boundaryOf(a, b []byte) boundary {
	n := 0
	for n < len(a) && a[n] == b[n] {
		n++
	}
	name := bytes.IndexByte(b[n:min(n+directoryNameMax, len(b))], '/')
	return boundary{depth: bytes.Count(b[:n], []byte{'/'}), key: b[:n+max(name, 0)+1]}
}

// CaughtUp returns the nodes whose replicas were recently almost up to date, for a range that this node leads.
func (h *Host) CaughtUp(id ids.RangeID) []ids.NodeID {
	r := h.replicas.Get(id)
	if r == nil {
		return nil
	}
	st := r.raft()
	if st.Role != multiraft.Leader {
		return nil
	}
	if st.Asleep && !st.Incomplete { // it went to sleep with all replicas up to date
		var all []ids.NodeID
		for _, rep := range r.shared.Load().desc.Replicas {
			all = append(all, rep.Node)
		}
		return all
	}
	turn, _ := r.inbox.push(event{run: func(r *Replica) {
		g := r.group.Load()
		if g == nil || r.lead == nil {
			return
		}
		near := []ids.NodeID{h.cfg.Node}
		for _, rep := range r.desc.Replicas {
			if behind, ok := (*g).Behind(rep.Replica); ok && behind <= multiraft.PromoteBehindMax {
				near = append(near, rep.Node)
			}
		}
		r.caughtUp.Store(&near)
	}})
	if turn {
		r.schedule()
	}
	if near := r.caughtUp.Load(); near != nil {
		return *near
	}
	return nil
}
