package cli

import (
	"errors"
	"fmt"
	"strings"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// ExitUnwell is the exit code of cluster status if it has found a problem.
const ExitUnwell = 3

// nearestFlag returns the flag of c that is at most two edits away from name, or that begins with name.
func nearestFlag(c *cobra.Command, name string) string {
	best, bestDist := "", 3
	c.Flags().VisitAll(func(f *pflag.Flag) {
		if d := editDistance(f.Name, name); d < bestDist {
			best, bestDist = f.Name, d
		}
	})
	return best
}

// editDistance is the Levenshtein distance in bytes.
func editDistance(a, b string) int {
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		diag := row[0]
		row[0] = i + 1
		for j := range len(b) {
			cost := diag
			if a[i] != b[j] {
				cost++
			}
			diag = row[j+1]
			row[j+1] = min(cost, row[j]+1, row[j+1]+1)
		}
	}
	return row[len(b)]
}

// UsageError is an error in the command line. The exit code is 2, as in etcd.
type UsageError struct{ Err error }

func (e *UsageError) Error() string { return e.Err.Error() }

func (e *UsageError) Unwrap() error { return e.Err }

// Usagef is fmt.Errorf for a UsageError.
func Usagef(format string, args ...any) error { return &UsageError{fmt.Errorf(format, args...)} }

// ExitError is an error with its own exit code.
type ExitError struct {
	Code int
	Err  error
}

func (e *ExitError) Error() string { return e.Err.Error() }

func (e *ExitError) Unwrap() error { return e.Err }

// flagError adds to cobra's error where to find help, and which flag was probably meant.
func flagError(c *cobra.Command, err error) error {
	if setting := (*node.ConfigError)(nil); errors.As(err, &setting) {
		return &UsageError{setting} // the error names the flag and what to do
	}
	msg := err.Error()
	if name, ok := strings.CutPrefix(msg, "unknown flag: --"); ok {
		if near := nearestFlag(c, name); near != "" {
			return Usagef("unknown flag --%s; did you mean --%s? (see %s --help)", name, near, c.CommandPath())
		}
		return Usagef("unknown flag --%s; see %s --help", name, c.CommandPath())
	}
	return Usagef("%s; see %s --help", msg, c.CommandPath())
}

// OneLine puts the text of an error on one line. It escapes control characters, so that they do not reach the
// terminal. They occur, for example, in a name from a file with Windows line ends.
func OneLine(err error) string {
	var lines []string
	for line := range strings.Lines(err.Error()) {
		if line = strings.TrimSpace(line); line != "" {
			lines = append(lines, line)
		}
	}
	return term.Printable(strings.Join(lines, "; "))
}
