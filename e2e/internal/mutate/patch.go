package main

import (
	"cmp"
	"errors"
	"fmt"
	"go/scanner"
	"go/token"
	"io/fs"
	"maps"
	"slices"
	"strings"
)

// An edit is a run of removed and added lines.
type edit struct {
	hunk          string   // the header, for error messages
	removed       []string // normalized
	before, after []string // the rest of the hunk's original code, normalized
	added         []string // verbatim
}

// applyPatch returns the new contents of the files that a unified diff changes.
func applyPatch(root fs.FS, patch string) (map[string]string, error) {
	edits := parsePatch(patch)
	if len(edits) == 0 {
		return nil, errors.New("invalid patch: expected a unified diff that changes code")
	}
	files := map[string]string{}
	for _, name := range slices.Sorted(maps.Keys(edits)) {
		text, err := fs.ReadFile(root, name)
		if err != nil {
			return nil, err
		}
		if files[name], err = applyEdits(string(text), edits[name]); err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
	}
	return files, nil
}

// parsePatch returns the edits by file. It ignores the counts in hunk headers, so a patch is easy to repair by hand.
func parsePatch(patch string) map[string][]edit {
	edits := map[string][]edit{}
	for _, section := range strings.Split(patch, "\n+++ b/")[1:] {
		section, _, _ = strings.Cut(section, "\n--- ")
		hunks := strings.Split(section, "\n@@")
		name, _, _ := strings.Cut(hunks[0], "\t")
		for _, hunk := range hunks[1:] {
			lines := strings.Split(hunk, "\n")
			for _, e := range parseHunk(lines[1:]) {
				e.hunk = "@@" + lines[0]
				edits[name] = append(edits[name], e)
			}
		}
	}
	return edits
}

func parseHunk(lines []string) []edit {
	var edits []edit
	for start := 0; start < len(lines); {
		end := start
		for end < len(lines) && len(marked(lines[end:end+1], " ").code()) == 0 {
			end++
		}
		e := edit{
			removed: marked(lines[start:end], "-").code(),
			before:  marked(lines[:start], " -").code(),
			after:   marked(lines[end:], " -").code(),
			added:   marked(lines[start:end], "+"),
		}
		if !slices.Equal(e.removed, source(e.added).code()) {
			edits = append(edits, e)
		}
		start = end + 1
	}
	return edits
}

// marked returns the lines of a hunk that start with one of the marks, without it.
func marked(lines []string, marks string) source {
	var s source
	for _, line := range lines {
		if line != "" && strings.Contains(marks, line[:1]) {
			s = append(s, line[1:])
		}
	}
	return s
}

// A source is a sequence of lines of Go.
type source []string

// code returns the normalized lines, except for those that have no code.
func (s source) code() []string {
	var code []string
	for _, line := range s {
		if line = normalize(line); line != "" {
			code = append(code, line)
		}
	}
	return code
}

// normalize reduces a line to its tokens. Spacing must not matter, because a comment can change how gofmt aligns code.
func normalize(line string) string {
	var s scanner.Scanner
	s.Init(token.NewFileSet().AddFile("", -1, len(line)), []byte(line), nil, 0)
	var tokens []string
	for {
		_, tok, literal := s.Scan()
		if tok == token.EOF || literal == "\n" {
			return strings.Join(tokens, " ")
		}
		tokens = append(tokens, cmp.Or(literal, tok.String()))
	}
}

func applyEdits(text string, edits []edit) (string, error) {
	lines := strings.Split(text, "\n")
	var code []string
	ends := []int{0} // lines[:ends[i]] ends with the last line of code[:i]
	for i, line := range lines {
		if line = normalize(line); line != "" {
			code, ends = append(code, line), append(ends, i+1)
		}
	}
	located := map[int]edit{}
	for _, e := range edits {
		at, err := e.locate(code)
		if err != nil {
			return "", fmt.Errorf("hunk %q: %w", e.hunk, err)
		}
		for start, other := range located {
			if at == start || at < start+len(other.removed) && start < at+len(e.removed) {
				return "", fmt.Errorf("hunks %q and %q match the same code", other.hunk, e.hunk)
			}
		}
		located[at] = e
	}
	for _, at := range slices.Backward(slices.Sorted(maps.Keys(located))) {
		e, from := located[at], ends[at]
		if len(e.removed) > 0 {
			from = ends[at+1] - 1 // keep the comments above, which may be compiler directives
		}
		lines = slices.Replace(lines, from, ends[at+len(e.removed)], e.added...)
	}
	return strings.Join(lines, "\n"), nil
}

// locate returns the position of the removed lines in code. If they occur several times, or the edit only inserts, the
// position with the most matching context wins. Over half of it must match: a stray brace must not attract an edit
// whose own code is gone.
func (e edit) locate(code []string) (int, error) {
	var found []int
	for at := 0; at+len(e.removed) <= len(code); at++ {
		if slices.Equal(code[at:at+len(e.removed)], e.removed) {
			found = append(found, at)
		}
	}
	switch len(found) {
	case 0:
		return 0, errors.New("the removed lines are not in the file")
	case 1:
		return found[0], nil
	}
	slices.SortFunc(found, func(a, b int) int { return e.matchingContext(code, b) - e.matchingContext(code, a) })
	best := e.matchingContext(code, found[0])
	if best == e.matchingContext(code, found[1]) || 2*best <= len(e.before)+len(e.after) {
		return 0, errors.New("the position is ambiguous: update the context, or add more with git diff -U8")
	}
	return found[0], nil
}

// matchingContext counts the lines of context that match around a position, up to the first difference on each side.
func (e edit) matchingContext(code []string, at int) int {
	above, below, rest := 0, 0, code[at+len(e.removed):]
	for above < min(len(e.before), at) && e.before[len(e.before)-1-above] == code[at-1-above] {
		above++
	}
	for below < min(len(e.after), len(rest)) && e.after[below] == rest[below] {
		below++
	}
	return above + below
}
