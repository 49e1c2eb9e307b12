// Package threshold declares the sizes at which the code changes its strategy: it pages, batches, or drops a cache.
// Results must not depend on them. A simulation lowers them, so that a small workload reaches the code for large ones.
// Nothing else changes them.
package threshold

import (
	"fmt"
	"math"
	"math/rand/v2"
	"sync/atomic"
)

// A Size is one threshold.
type Size struct {
	name          string
	normal, least int
	current       atomic.Int64
}

// all is complete once the packages are initialized.
var all []*Size

// New declares a threshold, and must initialize a package-level variable. A simulation may lower it as far as least.
func New(name string, normal, least int) *Size {
	s := &Size{name: name, normal: normal, least: least}
	s.current.Store(int64(normal))
	all = append(all, s)
	return s
}

// Get returns the threshold's value.
func (s *Size) Get() int { return int(s.current.Load()) }

// Lower lowers each threshold with the given probability, to between one and four times its least value, and returns
// the changes as "name=value". It affects the whole process, so no node may be running.
func Lower(rng *rand.Rand, probability float64) (changes []string) {
	Reset()
	for _, s := range all {
		if rng.Float64() < probability {
			value := min(s.normal, int(float64(s.least)*math.Pow(4, rng.Float64())))
			s.current.Store(int64(value))
			changes = append(changes, fmt.Sprintf("%s=%d", s.name, value))
		}
	}
	return changes
}

// Reset undoes Lower. No node may be running.
func Reset() {
	for _, s := range all {
		s.current.Store(int64(s.normal))
	}
}

// Set changes one threshold until Reset, for a directed test. No node may be running.
func Set(name string, value int) {
	for _, s := range all {
		if s.name == name {
			s.current.Store(int64(value))
			return
		}
	}
	panic("threshold: unknown name " + name)
}
