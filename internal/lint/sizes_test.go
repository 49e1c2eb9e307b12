package lint

import (
	"go/ast"
	"go/scanner"
	"go/token"
	"strings"
	"testing"
)

// Size limits of hand-written code, in lines of code. Comments and blank lines do not count, so that a limit is never a
// reason to remove them. A function counts from its signature to its closing brace.
const (
	fileLinesMax     = 600
	testFileLinesMax = 1000
	funcLinesMax     = 90
)

func TestSizes(t *testing.T) {
	t.Chdir(moduleRoot)
	for _, s := range sources(t) {
		limit := fileLinesMax
		if s.test {
			limit = testFileLinesMax
		}
		if lines := codeLines(s.text); lines > limit {
			t.Errorf("%s has %d lines of code, expected at most %d: split it by job, and do not pack it", s.path, lines, limit)
		}
		if s.test {
			continue
		}
		for _, decl := range s.ast.Decls {
			f, ok := decl.(*ast.FuncDecl)
			if !ok {
				continue
			}
			start := fileSet.Position(f.Pos()).Offset
			end := fileSet.Position(f.End()).Offset
			if lines := codeLines(s.text[start:end]); lines > funcLinesMax {
				t.Errorf("%s: %s has %d lines of code, expected at most %d: extract a step, and do not pack it",
					s.path, f.Name.Name, lines, funcLinesMax)
			}
		}
	}
}

// codeLines counts the lines of Go source that have more than comments and white space.
func codeLines(text []byte) int {
	file := token.NewFileSet().AddFile("", -1, len(text))
	var tokens scanner.Scanner
	tokens.Init(file, text, nil, 0) // skips comments
	lines := map[int]bool{}
	for {
		pos, kind, literal := tokens.Scan()
		if kind == token.EOF {
			return len(lines)
		}
		if kind == token.SEMICOLON {
			continue // the scanner inserts these, also after a comment of several lines
		}
		first := file.Line(pos)
		last := first + strings.Count(literal, "\n") // a raw string can span lines
		for line := first; line <= last; line++ {
			lines[line] = true
		}
	}
}

func TestCodeLines(t *testing.T) {
	for text, want := range map[string]int{
		"":                                0,
		"// a comment\n\n":                0,
		"a := 1 // a comment\n\nb := 2\n": 2,
		"a := 1 /* two\nlines */\n":       1,
		"a := `//\n\n//`\n":               3,
		"f(\n// why\n1,\n)\n":             3,
	} {
		if got := codeLines([]byte(text)); got != want {
			t.Errorf("%q has %d lines of code, want %d", text, got, want)
		}
	}
}
