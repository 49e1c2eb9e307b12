// Package invariants switches on consistency checks that are too expensive for production. They run with the race
// detector, or with the build tag "invariants". Enabled is a constant, so other builds drop a guarded check:
//
//	if invariants.Enabled {
//		invariants.Must(checkOverlay(pl))
//	}
//
// A checker returns an error, so that a test can corrupt the state and call it in any build. It must accept every
// state that a legal schedule can reach, including those after a range recovery.
package invariants

import (
	"fmt"
	"math/rand/v2"
)

// Must panics if a checker has found a violation.
func Must(err error) {
	if err != nil {
		panic(fmt.Errorf("invariant violated: %w", err))
	}
}

// budget is the mean number of elements that a sampled check may visit per call.
const budget = 64

// Sample reports whether to run a check that visits about n elements. Small structures are always checked, and large
// ones at random, so that the mean cost per call is constant.
func Sample(n int) bool { return n <= budget || rand.IntN(n) < budget }
