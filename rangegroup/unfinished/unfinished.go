// Package unfinished has the error of a wait that ended while the awaited work continues.
package unfinished

// Error wraps the context's error of such a wait.
type Error struct {
	// Progress has no unit. The work has advanced between two waits if their values differ.
	Progress uint64
	Cause    error
}

func (e *Error) Error() string { return e.Cause.Error() }

func (e *Error) Unwrap() error { return e.Cause }
