// Package longtest lets each test declare when it runs. There are three tiers:
//
//	quick    go test ./...            every test that declares nothing; it takes a second or two at most
//	long     .ci/run long             slower tests, and randomized ones in full, with fixed seeds
//	search   .ci/run search MINUTES   fresh seeds, and fuzzing
//
// A test declares its tier with a call in its own body:
//
//	longtest.Skip(t)               It is long.
//	n := longtest.Pick(3, 100)     It is both quick and long, with these sizes.
//	longtest.SlowUnderRace(t)      Of the stages with the race detector, only "race_long" runs it.
//
// or with a directive, on the line above it:
//
//	//longtest:long [FLAGS]        It is also long, for when only a helper calls Pick. FLAGS reduce its size in CI.
//	//longtest:search [FLAGS]      It has a turn of its own in the search, one for each such line.
//	//longtest:costly              It is too slow for the long tier, so only the search runs it in full.
//	//longtest:quick               It is quick, in e2e/sim, where a test that declares nothing is long.
//
// The search also has turns for every fuzz target, and for every test file of a package that takes seeds from NextSeed,
// Seeds or FirstSeed. A package can leave the race detector to "race_long", or avoid it, with one of these lines in a
// test file. A single test avoids it with testing.Short.
//
//	//longtest:race long
//	//longtest:race never
//
// .ci/tier finds the declarations for the stages of CI. Outside CI, a test runs in full when the command line has -run,
// or a flag of the package's own such as a seed count. TEST_LONG=1 runs all tests in full, and TEST_LONG=0 none.
package longtest

import (
	"flag"
	"os"
	"strings"
	"testing"
)

// Env is the environment variable that turns long tests on or off.
const Env = "TEST_LONG"

// Enabled reports whether tests run in full. Flags must have been parsed.
func Enabled() bool {
	if !flag.Parsed() {
		panic("longtest: called before the flags were parsed")
	}
	if v := os.Getenv(Env); v != "" {
		return v != "0"
	}
	selected := false
	flag.Visit(func(f *flag.Flag) {
		selected = selected || f.Name == "test.run" || !strings.HasPrefix(f.Name, "test.")
	})
	return selected
}

// Skip skips the test unless tests run in full.
func Skip(t testing.TB) {
	t.Helper()
	if !Enabled() {
		t.Skipf("long test: select it with -run, or set %s=1", Env)
	}
}

// Pick returns full if tests run in full, and quick otherwise.
func Pick[T any](quick, full T) T {
	if Enabled() {
		return full
	}
	return quick
}

// SlowUnderRace skips the test with -short, which the stages with the race detector pass, unless tests run in full.
func SlowUnderRace(t testing.TB) {
	t.Helper()
	if testing.Short() {
		Skip(t)
	}
}
