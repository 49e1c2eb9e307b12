package admincmd

import (
	"slices"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/cockroachdb/datadriven"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cmdtest"
	"github.com/pontoon-kv/pontoon/internal/testing/golden"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
)

// TestNarrowTables compares the widest tables on a terminal of 80 columns.
func TestNarrowTables(t *testing.T) {
	f := newFakeCluster()
	f.errors = []string{"node n4 cannot be reached"}
	f.silent = 13
	addr := f.serve(t)
	var b strings.Builder
	for _, line := range []string{
		"node list", "range list", "range show 3", "balance plan", "balance settings", "audit", "debug slow",
		"top watchers", "debug transactions", "range split --help",
	} {
		b.WriteString("$ pontoon " + line + "\n")
		run(append(strings.Fields(line), "--endpoints="+addr), strings.NewReader(""), cmdtest.Narrow(&b), cmdtest.Narrow(&b))
		b.WriteString("\n")
	}
	golden.Check(t, "narrow-tables.txt", b.String())
}

// TestCommandsFit plays the files of TestCommands on a terminal of 80 columns. Only formats for programs, and
// the one with all columns, may be wider.
func TestCommandsFit(t *testing.T) {
	longtest.Skip(t)
	datadriven.Walk(t, "testdata/commands", func(t *testing.T, path string) {
		f := newFakeCluster()
		addr := f.serve(t)
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			if d.Cmd == "cluster" {
				f.harm(d.CmdArgs)
				return d.Expected
			}
			for line := range strings.SplitSeq(d.Input, "\n") {
				var out, errs strings.Builder
				args := append(strings.Fields(line), "--endpoints="+addr)
				run(args, strings.NewReader(""), cmdtest.Narrow(&out), cmdtest.Narrow(&errs))
				complete := func(format string) bool { return strings.Contains(line, "-o "+format) }
				if slices.ContainsFunc(cli.Formats[1:], complete) {
					out.Reset()
				}
				for _, long := range cmdtest.TooLong(out.String() + errs.String()) {
					t.Errorf("pontoon %s: %d columns:\n%s", line, utf8.RuneCountInString(long), long)
				}
			}
			return d.Expected
		})
	})
}
