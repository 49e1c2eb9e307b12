package heat

import (
	"math"
	"math/bits"
	"sync/atomic"
)

const (
	// The first requests of a source in a minute are all noted, so that a quiet range has its heat where it
	// belongs. After that fewer and fewer are, down to one of 32. So any source has some hundred notes.
	firstNotes   = 256
	standsMaxLog = 5
	// golden is 2^64 divided by the golden ratio. The multiples of it, modulo 2^64, lie evenly in any stretch
	// of requests. If each 32nd request were noted and clients went round 64 keys, the notes would know only
	// two of them.
	golden = 0x9E3779B97F4A7C15
)

// Counter counts the requests of one source: a replica, or the watches of a node.
type Counter struct {
	n     atomic.Int64
	taken atomic.Int64 // written only by Take
}

// Add counts a request, and returns how many there were. If the request is to be noted, stands is the number
// of requests that it represents. Otherwise stands is 0.
func (c *Counter) Add() (n int64, stands uint64) {
	n = c.n.Add(1)
	return n, standsFor(n, n-c.taken.Load())
}

// AddEach counts k requests, and calls note for those that are to be noted.
func (c *Counter) AddEach(k int, note func(i int, stands uint64)) {
	before := c.n.Add(int64(k)) - int64(k)
	taken := c.taken.Load()
	for i := range k {
		n := before + int64(i) + 1
		if stands := standsFor(n, n-taken); stands > 0 {
			note(i, stands)
		}
	}
}

// AddBytes counts bytes, which are noted with their request.
func (c *Counter) AddBytes(n int) { c.n.Add(int64(n)) }

// standsFor is for the n-th request, which is the recent-th since the last fold.
func standsFor(n, recent int64) uint64 {
	log := min(bits.Len64(uint64(recent)/firstNotes), standsMaxLog)
	if uint64(n)*golden <= math.MaxUint64>>log {
		return 1 << log
	}
	return 0
}

// Load returns how many requests there were.
func (c *Counter) Load() int64 { return c.n.Load() }

// Take returns how many requests there were since the last call. One goroutine at a time may call it.
func (c *Counter) Take() uint64 {
	n := c.n.Load()
	return uint64(n - c.taken.Swap(n))
}
