package main

import (
	"errors"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// TestReadmeSurvivesAPart spoils one part in each possible way. It also parses the flags of all parts.
func TestReadmeSurvivesAPart(t *testing.T) {
	for want, spoil := range map[string]func(*figure) error{
		"":                 func(f *figure) error { f.Goal = 100; return nil },
		"a node exited":    func(*figure) error { return errors.New("a node exited") },
		"was not measured": func(f *figure) error { f.Name += "-skew"; return nil },
		"1 of 2 rounds":    func(f *figure) error { f.A, f.B = f.A[:1], f.B[:1]; return nil },
		"a gap":            func(f *figure) error { f.Invalid = "a gap"; return nil },
	} {
		o, parts := &options{rounds: 3, json: filepath.Join(t.TempDir(), "all.json")}, 0
		var out strings.Builder
		err := o.publish(&out, func(args []string, rounds int) (figures []*figure, err error) {
			m, err := findMode(args)
			noError(t, err)
			noError(t, failure(parseFlags(m, args[1:])))
			for _, row := range readmeParts[parts].rows {
				figures = append(figures, &figure{Name: row, A: slices.Repeat([]float64{6}, rounds), B: slices.Repeat([]float64{4}, rounds)})
			}
			if parts > 0 {
				noError(t, failure(readFigures(o.json)))
			}
			parts++
			if m.name == "failover" {
				return figures, spoil(figures[0])
			}
			return figures, nil
		})
		if (err == nil) != (want == "") || !strings.Contains(out.String(), want) ||
			!strings.Contains(out.String(), "| idle, leader | 6  | 4  | 1.50 |") {
			t.Errorf("%v, want %q and the last part in:\n%s", err, want, &out)
		}
	}
}
