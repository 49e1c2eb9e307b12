// Package flagerr has the error that names an invalid flag and its remedy. Package node exports it as ConfigError.
package flagerr

import "fmt"

// Error is a setting that cannot work.
type Error struct {
	Flag    string // without dashes
	Problem string
	Remedy  string
}

// Invalid returns an error for a flag, with a formatted problem.
func Invalid(flag, format string, args ...any) *Error {
	return &Error{Flag: flag, Problem: fmt.Sprintf(format, args...)}
}

// Fix sets the remedy and returns e.
func (e *Error) Fix(format string, args ...any) *Error {
	e.Remedy = fmt.Sprintf(format, args...)
	return e
}

func (e *Error) Error() string {
	s := fmt.Sprintf("--%s: %s", e.Flag, e.Problem)
	if e.Remedy != "" {
		s += "; " + e.Remedy
	}
	return s
}
