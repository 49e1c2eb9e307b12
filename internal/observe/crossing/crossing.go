// Package crossing samples which keys a node's clients write together. From these samples, placement learns how many
// writes would need two-phase commit if a range had a boundary at some key.
package crossing

import (
	"bytes"
	"math/bits"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Max is the share of the work that may cross a boundary that is optional. A cross-range Txn costs several times as much
// as a local one, so more would use up the gain of the split.
const Max = 0.2

const (
	// SamplesMax limits the samples that a Sampler holds between two calls of Take.
	SamplesMax = 32
	// keyMax truncates the keys of samples. Keys that differ only after it look like one key.
	keyMax = 256
)

// Sample stands for some writes. A boundary is crossed if it is above First, and not above Last.
type Sample struct {
	// First and Last are the lowest and the highest addressed key of a write.
	First, Last []byte
	// Writes is how many writes the sample stands for.
	Writes uint64
}

// Cut is a key at which a range could be split.
type Cut struct {
	Key []byte
	// Below is the share of the range's bytes that lies below Key.
	Below float64
}

// Sampler takes a uniform sample of bounded size, whatever the rate of writes. A write that is not sampled costs one
// atomic addition. The zero value is ready.
type Sampler struct {
	writes atomic.Uint64
	// level changes only under mu. A write is sampled if its Ticket begins with so many zero bits.
	level atomic.Int32

	mu      sync.Mutex
	kept    []kept // guarded by mu: fewer than SamplesMax, all with tickets that pass the level
	takenAt uint64 // guarded by mu: the value of writes at the last Take
}

type kept struct {
	ticket      Ticket
	first, last []byte
}

// Ticket decides at which levels a write is sampled.
type Ticket uint64

func (t Ticket) passes(level int32) bool { return bits.LeadingZeros64(uint64(t)) >= int(level) }

// Count counts a write. If it is due, the caller passes its keys to Add.
func (s *Sampler) Count() (_ Ticket, due bool) {
	// Fibonacci hashing avoids aliasing with clients that cycle through their requests.
	ticket := Ticket(s.writes.Add(1) * 0x9E3779B97F4A7C15)
	return ticket, ticket.passes(s.level.Load())
}

// Add samples a write whose keys are all within a span. It copies the keys.
func (s *Sampler) Add(ticket Ticket, hull ids.Span) {
	first := bytes.Clone(truncated(hull.Start))
	last := first
	if !hull.Single() {
		last = lastKey(hull)
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if !ticket.passes(s.level.Load()) {
		return
	}
	s.kept = append(s.kept, kept{ticket, first, last})
	for len(s.kept) >= SamplesMax {
		level := s.level.Add(1)
		s.kept = slices.DeleteFunc(s.kept, func(k kept) bool { return !k.ticket.passes(level) })
	}
}

func truncated(key []byte) []byte { return key[:min(len(key), keyMax)] }

// lastKey returns a key that stands for the highest one in a span. The end itself would not do: that of a prefix is often
// the first key of the next range.
func lastKey(span ids.Span) []byte {
	key := bytes.Clone(truncated(span.End))
	end := len(key) - 1
	switch {
	case len(span.End) > keyMax:
		return key
	case key[end] == 0:
		return key[:end]
	}
	key[end]--
	// No key is right below the end, but this one is above all boundaries in text.
	key = append(key, 0xff)
	if bytes.Compare(key, span.Start) < 0 {
		return bytes.Clone(truncated(span.Start))
	}
	return key
}

// Take returns the samples of the writes since its last call.
func (s *Sampler) Take() []Sample {
	s.mu.Lock()
	defer s.mu.Unlock()
	samples := make([]Sample, len(s.kept))
	for i, k := range s.kept {
		samples[i] = Sample{First: k.first, Last: k.last, Writes: 1 << s.level.Load()}
	}
	s.kept = nil

	// The next period starts at the level that suited this one, so that few samples are taken in vain.
	writes := s.writes.Load()
	s.level.Store(int32(bits.Len64((writes - s.takenAt) / SamplesMax)))
	s.takenAt = writes
	return samples
}
