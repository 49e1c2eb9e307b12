// Package halfway makes the reads of a fake fail after any number of items, as a read does that meets a corrupt block.
// A fake that fails only before its first item cannot show that a retry repeats or skips what was delivered.
package halfway

import (
	"math/rand/v2"
	"sync"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Faults decides which reads fail, and where. It is safe for concurrent use. With a nil Faults, no read fails.
type Faults struct {
	mu sync.Mutex
	// choose returns how many of a read's items precede the failure. A greater number than there are items means none.
	choose   func(items int) int
	failures int
}

// After returns faults that fail every read once it has delivered n items. Shorter reads succeed.
func After(n int) *Faults {
	return &Faults{choose: func(int) int { return n }}
}

// Random returns faults that fail each read with a probability: before its first item, after its last, or in between.
func Random(seed uint64, probability float64) *Faults {
	rng := rand.New(rand.NewPCG(seed, 0))
	return &Faults{choose: func(items int) int {
		if rng.Float64() < probability {
			return rng.IntN(items + 1)
		}
		return items + 1
	}}
}

// Failures returns the number of reads that have failed.
func (f *Faults) Failures() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.failures
}

// Cut takes the complete result of a read. It returns the items that the fake should deliver, and the error that it
// should return after them: nil, or a retryable one.
func Cut[T any](f *Faults, items []T) ([]T, error) {
	if f == nil {
		return items, nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	n := f.choose(len(items))
	if n > len(items) {
		return items, nil
	}
	f.failures++
	return items[:n], &ids.UnavailableError{Reason: "fake: the read failed halfway"}
}
