// Package sync is Go's package sync with mutexes that remember in which order they are locked. If two are
// locked in both orders, the process ends with all four places, even if nothing waited this time. The stage
// "locks" of .ci/run builds the tests with it.
package sync

import (
	"sync"

	"github.com/sasha-s/go-deadlock"
)

// These take part.
type (
	Mutex   = deadlock.Mutex
	RWMutex = deadlock.RWMutex
)

// These are Go's own.
type (
	Cond      = sync.Cond
	Locker    = sync.Locker
	Map       = sync.Map
	Once      = sync.Once
	Pool      = sync.Pool
	WaitGroup = sync.WaitGroup
)

// NewCond is sync.NewCond.
func NewCond(l Locker) *Cond { return sync.NewCond(l) }

// OnceFunc is sync.OnceFunc.
func OnceFunc(f func()) func() { return sync.OnceFunc(f) }

// OnceValue is sync.OnceValue.
func OnceValue[T any](f func() T) func() T { return sync.OnceValue(f) }

// OnceValues is sync.OnceValues.
func OnceValues[T1, T2 any](f func() (T1, T2)) func() (T1, T2) { return sync.OnceValues(f) }

func init() {
	deadlock.Opts.DeadlockTimeout = 0 // a long wait alone is no fault, and simulations have their own time
}
