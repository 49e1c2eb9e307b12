// Package allowance limits the memory for revisions that are too large for a watcher's ordinary buffers.
//
// Buffers and windows hold whole revisions, but one delete or lease revocation can have any number of events, each with
// a large previous value. The events and pages of such a revision take their memory from an allowance, which all watchers
// share. It counts as lists in the node's budget, which leaves the buffers of other watchers alone. A watcher whose
// revision does not fit is canceled.
package allowance

import (
	"errors"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
)

const (
	// minCapacity fits the revisions of ordinary requests, however small the budget is.
	minCapacity = 16 << 20
	// Wait is how long a watcher waits while others use an allowance.
	Wait = time.Minute
)

// The errors of Grow.
var (
	ErrTooLarge = errors.New("it needs more memory than this node allows")
	ErrBusy     = errors.New("other watchers hold the memory that it needs")
)

// Allowance limits the memory for large revisions.
type Allowance struct {
	Capacity int64
	memory   *budget.Broker

	mu   sync.Mutex
	used int64
}

// New returns an allowance of a third of the memory.
func New(memory *budget.Broker) *Allowance {
	a := &Allowance{Capacity: math.MaxInt64, memory: memory}
	if limit := memory.Limit(); limit > 0 {
		a.Capacity = max(limit/3, minCapacity)
	}
	return a
}

// Grow extends a reservation to at least need bytes, and to want if possible.
func (a *Allowance) Grow(reserved *int64, need, want int64) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	available := a.Capacity - a.used + *reserved
	switch {
	case need <= *reserved:
		return nil
	case need > a.Capacity:
		return ErrTooLarge
	case need > available:
		return ErrBusy
	}
	more := min(want, available) - *reserved
	*reserved += more
	a.countLocked(more)
	return nil
}

// Release returns a reservation.
func (a *Allowance) Release(reserved *int64) {
	if *reserved > 0 {
		a.count(-*reserved)
		*reserved = 0
	}
}

// count charges bytes that are already in use. A negative number releases them.
func (a *Allowance) count(n int64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.countLocked(n)
}

func (a *Allowance) countLocked(n int64) {
	a.used += n
	a.memory.Count(budget.Lists, n)
}

// Shared is the memory of a revision that exceeds a window. It is charged once, while a cache or any queued
// response holds it. Its methods accept nil.
type Shared struct {
	from    *Allowance
	bytes   int64
	holders atomic.Int32
}

// Share returns memory that is already in use, held once by the caller.
func (a *Allowance) Share(bytes int64) *Shared {
	s := &Shared{from: a, bytes: bytes}
	s.Hold()
	return s
}

// Used returns the bytes that are reserved or held.
func (a *Allowance) Used() int64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.used
}

// Hold adds a holder.
func (s *Shared) Hold() {
	if s != nil && s.holders.Add(1) == 1 {
		s.from.count(s.bytes)
	}
}

// Release removes a holder.
func (s *Shared) Release() {
	if s != nil && s.holders.Add(-1) == 0 {
		s.from.count(-s.bytes)
	}
}
