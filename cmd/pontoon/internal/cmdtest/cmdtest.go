// Package cmdtest has helpers that the tests of the command packages share.
package cmdtest

import (
	"bytes"
	"io"
	"strings"
	"sync"
	"unicode/utf8"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
)

// Output collects what a command prints, so that a test can read it meanwhile.
type Output struct {
	mu  sync.Mutex
	buf bytes.Buffer
}

// Write appends to the output.
func (o *Output) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.buf.Write(p)
}

func (o *Output) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.buf.String()
}

// Narrow returns a terminal of 80 columns.
func Narrow(w io.Writer) io.Writer { return &term.Terminal{Writer: w, Width: func() int { return 80 }} }

// TooLong returns the lines that are wider than 80 columns.
func TooLong(text string) (lines []string) {
	for line := range strings.Lines(text) {
		if line = strings.TrimSuffix(line, "\n"); utf8.RuneCountInString(line) > 80 {
			lines = append(lines, line)
		}
	}
	return lines
}
