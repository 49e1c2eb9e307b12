package main

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/golden"
	"github.com/spf13/cobra"
)

// TestHelp compares the help of every command with a golden file. Scripts rely on commands, flags and defaults.
func TestHelp(t *testing.T) {
	var b strings.Builder
	var visit func(c *cobra.Command)
	visit = func(c *cobra.Command) {
		args := append(strings.Fields(c.CommandPath())[1:], "--help")
		var out strings.Builder
		if code := run(args, strings.NewReader(""), &out, &out); code != 0 {
			t.Errorf("%s: exit code %d", args, code)
		}
		fmt.Fprintf(&b, "$ pontoon %s\n%s\n", strings.Join(args, " "), out.String())
		for _, sub := range c.Commands() {
			if sub.Name() != "completion" && sub.Name() != "help" {
				visit(sub)
			}
		}
	}
	visit(newRootCommand())
	golden.Check(t, "help.txt", b.String())
}
