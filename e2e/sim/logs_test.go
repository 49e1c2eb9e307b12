package sim

import "testing"

// errorCounter counts a test's errors instead of failing it.
type errorCounter struct {
	testing.TB
	errors int
}

func (e *errorCounter) Errorf(string, ...any) { e.errors++ }

// TestBrokenInvariantFails: a node survives some broken invariants, but a simulation must not pass then.
func TestBrokenInvariantFails(t *testing.T) {
	l, counter := newLogs(t, 1), &errorCounter{TB: t}
	l.logger(1).DPanic("applied a transaction below a resolved revision")
	if l.finish(counter); counter.errors == 0 {
		t.Error("the simulation passes")
	}
}
