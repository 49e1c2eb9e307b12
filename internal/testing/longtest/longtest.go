// Package longtest keeps `go test ./...` quick. A slow test calls Skip, and a randomized test takes its size from Pick.
//
// Tests run in full when the command line has -run, or a flag of the package's own such as a seed count. The environment
// overrides that: TEST_LONG=1 runs everything in full, as CI does, and TEST_LONG=0 nothing.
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
