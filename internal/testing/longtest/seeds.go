package longtest

import (
	"fmt"
	"iter"
	"os"
	"strconv"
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
