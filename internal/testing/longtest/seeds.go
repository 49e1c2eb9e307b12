package longtest

import (
	"fmt"
	"hash/crc32"
	"iter"
	"math/rand/v2"
	"os"
	"strconv"
	"sync"
	"testing"
)

// FirstSeedEnv is the environment variable that shifts the seeds of tests that otherwise always run the same ones.
const FirstSeedEnv = "TEST_FIRST_SEED"

// FirstSeed returns the value of FirstSeedEnv, or 0 if it is not set.
func FirstSeed() uint64 {
	text := os.Getenv(FirstSeedEnv)
	seed, err := strconv.ParseUint(text, 10, 62)
	if text != "" && err != nil {
		panic(fmt.Sprintf("invalid %s %q: expected a non-negative integer", FirstSeedEnv, text))
	}
	return seed
}

// Seeds yields n consecutive seeds, starting at FirstSeed.
func Seeds[T int | int64 | uint64](n T) iter.Seq[T] {
	return func(yield func(T) bool) {
		first := T(FirstSeed())
		for seed := first; seed < first+n; seed++ {
			if !yield(seed) {
				return
			}
		}
	}
}

var (
	sourcesMu sync.Mutex
	sources   = map[string]*rand.PCG{} // by test, so that its seeds do not depend on which other tests run
)

// NextSeed returns the next seed of a sequence that depends only on FirstSeed and the test's name. Every run of go test
// thus tries the same seeds, and -count tries further ones.
func NextSeed(t testing.TB) uint64 {
	sourcesMu.Lock()
	defer sourcesMu.Unlock()
	name := t.Name()
	if sources[name] == nil {
		sources[name] = rand.NewPCG(FirstSeed(), uint64(crc32.ChecksumIEEE([]byte(name))))
	}
	return sources[name].Uint64() >> 1
}
