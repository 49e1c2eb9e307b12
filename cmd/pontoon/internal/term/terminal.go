package term

import (
	"io"
	"os"
	"strings"
	"unicode/utf8"

	"golang.org/x/term"
)

// Terminal is the output of a command. It escapes control characters, so that no name, label or error from
// a user can steer the terminal, even through a pipe. A line that is longer than Width wraps below the
// beginning of its last column. Pipes and files have width 0, and their lines are never broken.
type Terminal struct {
	io.Writer
	Width func() int
}

// OnTerminal returns the stream that commands write to instead of w.
func OnTerminal(w io.Writer) io.Writer {
	if t, ok := w.(*Terminal); ok {
		return t
	}
	if !IsTerminal(w) {
		return Unbroken(w)
	}
	f := w.(*os.File)
	return &Terminal{f, func() int {
		width, _, err := term.GetSize(int(f.Fd()))
		if err != nil {
			return DefaultWidth
		}
		return width
	}}
}

// Unbroken returns a stream that escapes but does not wrap, for output that is copied or read by programs.
func Unbroken(w io.Writer) io.Writer { return &Terminal{Raw(w), func() int { return 0 }} }

// Raw returns the stream below a Terminal, for control sequences. The caller must escape all other text.
func Raw(w io.Writer) io.Writer {
	if t, ok := w.(*Terminal); ok {
		return t.Writer
	}
	return w
}

// WidthOf returns the width of a terminal, or 0 if the stream is not one.
func WidthOf(stream any) int {
	if t, ok := stream.(*Terminal); ok {
		return t.Width()
	}
	return 0
}

// IsTerminal reports whether a stream is a terminal.
func IsTerminal(stream any) bool {
	if t, ok := stream.(*Terminal); ok {
		stream = t.Writer
	}
	f, ok := stream.(*os.File)
	if !ok {
		return false
	}
	info, err := f.Stat()
	if err != nil || info.Mode()&os.ModeCharDevice == 0 {
		return false
	}
	null, err := os.Stat(os.DevNull)
	return err != nil || !os.SameFile(info, null)
}

// Write escapes text, and breaks lines that are too long. The beginning of a line must not have been written before.
func (t *Terminal) Write(p []byte) (int, error) {
	width := t.Width()
	var b strings.Builder
	for line := range strings.SplitAfterSeq(string(p), "\n") {
		text, ended := strings.CutSuffix(line, "\n")
		b.WriteString(strings.Join(fold(escape(text, "\t"), width), "\n"))
		if ended {
			b.WriteByte('\n')
		}
	}
	if _, err := io.WriteString(t.Writer, b.String()); err != nil {
		return 0, err
	}
	return len(p), nil
}

// narrowest is the least width of a column in which text wraps below its beginning.
const narrowest = 16

// fold breaks a line at spaces if it is longer than width. The other lines begin below its last column. Two
// spaces or more are between columns.
func fold(line string, width int) (lines []string) {
	if width < 2*narrowest || utf8.RuneCountInString(line) <= width {
		return []string{line}
	}
	r := []rune(strings.TrimRight(line, " "))
	indent := 0
	for i := 2; i <= width-narrowest && i < len(r); i++ {
		if r[i] != ' ' && r[i-1] == ' ' && r[i-2] == ' ' {
			indent = i
		}
	}
	for len(r) > width {
		end := width
		for end > indent && r[end] != ' ' {
			end--
		}
		if end == indent { // a word that is too long has a line of its own
			for end = width; end < len(r) && r[end] != ' '; {
				end++
			}
		}
		lines = append(lines, strings.TrimRight(string(r[:end]), " "))
		rest := strings.TrimLeft(string(r[end:]), " ")
		if rest == "" {
			return lines
		}
		r = []rune(strings.Repeat(" ", indent) + rest)
	}
	return append(lines, string(r))
}

// Wrap breaks a text at spaces into lines of at most width characters. A width below 10 disables wrapping.
func Wrap(text string, width int) (lines []string) {
	if width < 10 {
		return []string{text}
	}
	line, n := "", 0
	for word := range strings.FieldsSeq(text) {
		size := utf8.RuneCountInString(word)
		if n > 0 && n+1+size > width {
			lines = append(lines, line)
			line, n = "", 0
		}
		if n > 0 {
			line, n = line+" ", n+1
		}
		line, n = line+word, n+size
	}
	return append(lines, line)
}

// Shortened leaves out the middle of a text that is longer than most characters.
func Shortened(s string, most int) string {
	r := []rune(s)
	if len(r) <= most {
		return s
	}
	return string(r[:most*2/3]) + "…" + string(r[len(r)-(most-most*2/3-1):])
}

// The size of the screen if the terminal does not say it.
const (
	DefaultWidth  = 80
	DefaultHeight = 24
)

// Cut shortens a line to a width. 0 means no limit.
func Cut(line string, width int) string {
	if width <= 0 || utf8.RuneCountInString(line) <= width {
		return line
	}
	return string([]rune(line)[:width-1]) + "…"
}
